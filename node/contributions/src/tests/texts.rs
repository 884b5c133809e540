use crate::marker::{has_footer_of, sealed_footer, sealed_prose, splice};
use crate::messages::for_forge::{prose, sentence};

#[test]
fn a_persons_edits_of_the_description_win() {
    let memo = |version| format!("<!-- stratavore-memo {version} -->");
    let own = |text, version| {
        format!(
            "<begin>\n\n{}\n\n{}\n\n{}",
            sealed_prose(text),
            sealed_footer(&format!("footer {version}.")),
            memo(version)
        )
    };
    let [old, new] = [own("- [ ] old", 1), own("new", 2)];
    for (present, expected) in [
        (old.replace('\n', "\r\n"), new.clone()),
        (format!("above {old} below"), format!("above {new} below")),
        (old.replace("[ ]", "[x]"), own("- [ ] old", 2).replace("[ ]", "[x]")),
        (old.replace("footer 1.", "mine\r\nfooter 1.\r\n\r\nmore"), format!("{new}\n\nmine\nmore")),
        (old.replace("footer 1.", "footer 1. No!"), format!("{new}\n\nfooter 1. No!")),
        (old.replace(&memo(1), &format!("mine\n{}", memo(1))), format!("{new}\n\nmine")),
        ("mine".into(), format!("mine\n\n{}", memo(2))),
        (format!("<begin> mine {}", memo(1)), format!("<begin> mine {}", memo(2))),
        (format!("<begin>\nwithout a digest\nMade by session a\n{}", memo(1)), new.clone()),
    ] {
        assert_eq!(splice(&present, "<begin>", &new), expected);
        assert_eq!(splice(&expected, "<begin>", &new), expected);
        assert_eq!(has_footer_of(&expected, &new), expected.contains("footer 2."));
    }
}

#[test]
fn a_text_fits_the_forge_or_says_that_it_is_cut() {
    assert_eq!(prose(&"word ".repeat(5000)).len(), 24_999);
    for piece in ["ä ", "$", "<b>"] {
        let text = prose(&piece.repeat(50_000));
        assert!(text.len() < 41_000 && text.ends_with("transcript.*"));
    }
    assert_eq!(sentence("run `a <b>` or <c>."), "Run `a <b>` or &lt;c&gt;.");
}
