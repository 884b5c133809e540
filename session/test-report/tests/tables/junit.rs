//! JUnit XML and its files.

use stratavore_test_report::{Counts, Doubt, from_junit};

use crate::Project;

pub(crate) const XML: &str = "<testsuite tests='4' failures='1' errors='1'>\r\n\
    <testcase classname='C' name='café &amp;&#10;tea'><failure>a &lt; <![CDATA[b]]></failure><rerunFailure/></testcase>\r\n\
    <testcase name='b'><error/></testcase>\r\n<testcase name='c'><flakyFailure/></testcase>\r\n\
    <testcase name='d'><skipped/></testcase>\r\n</testsuite>";

#[test]
fn the_usual_encodings_give_the_same_report() {
    let report = from_junit(XML.as_bytes());
    assert_eq!((report.counts, &report.doubt), (Counts { passed: 1, failed: 2, skipped: 1 }, &None));
    assert_eq!(report.tests[0].name, "C > café & tea");
    assert_eq!(report.tests[0].message.as_deref(), Some("a < b"));
    let marked = format!("\u{feff}{XML}");
    for bytes in [
        marked.as_bytes().to_vec(),
        marked.encode_utf16().flat_map(u16::to_le_bytes).collect(),
        marked.encode_utf16().flat_map(u16::to_be_bytes).collect(),
        XML.chars().map(|c| c as u8).collect(),
    ] {
        assert_eq!(from_junit(&bytes), report);
    }
}

#[test]
fn bad_xml_causes_a_doubt() {
    for xml in [
        "",
        "<html/>",
        "<!DOCTYPE a [<!ENTITY b 'c'>]><testsuite/>",
        "<testsuite>&b;</testsuite>",
        "<testsuite failures='1'/>",
        "<testsuite><error/></testsuite>",
        "<testsuite><testcase/></testsuite>",
        &"<testsuite>".repeat(1000),
    ] {
        assert!(from_junit(xml.as_bytes()).doubt.is_some(), "{xml}");
    }
}

#[test]
fn configured_files_must_be_new_and_regular() {
    let mut project = Project::new(&[]);
    project.junit.push("**/*.xml".to_owned());
    std::os::unix::fs::symlink(".", project.top.path().join("loop")).unwrap();
    let doubt = |command, files| project.fail(command, files, "").unwrap().doubt;
    assert_eq!(doubt("rspec", &[]), Some(Doubt::MissingFile));
    assert_eq!(doubt("bundle exec rspec", &[("out/a.xml", XML)]), None);
    assert_eq!(doubt("rspec", &[]), Some(Doubt::StaleFile));
    let file = project.top.path().join("out/a.xml");
    for command in ["rspec --fail-fast", "rspec && rubocop", "other && rspec"] {
        std::fs::remove_file(&file).unwrap();
        assert!(doubt(command, &[("out/a.xml", XML)]).is_some(), "{command}");
    }
    std::fs::remove_file(&file).unwrap();
    assert!(std::process::Command::new("mkfifo").arg(file).status().unwrap().success());
    assert_eq!(doubt("rspec", &[]), Some(Doubt::MalformedFile));
}

#[test]
fn the_files_of_maven_and_gradle_are_found() {
    let maven = "[ERROR] Failed to execute goal org.apache.maven.plugins:maven-surefire-plugin:3:test";
    let gradle = "* What went wrong:\nExecution failed for task ':test'.\n> There were failing tests.";
    for (command, dir, output, doubt) in [
        ("mvn -B -s settings.xml test", "target/surefire-reports", maven, None),
        ("mvn verify", "target/surefire-reports", maven, Some(Doubt::StoppedEarly)),
        (
            "mvn test",
            "a/target/surefire-reports",
            &format!("[INFO] b ... SKIPPED\n{maven}"),
            Some(Doubt::StoppedEarly),
        ),
        ("./gradlew test", "build/test-results/test", gradle, None),
        ("./gradlew test", "build/test-results/test", "* What went wrong:", Some(Doubt::ExitCode)),
    ] {
        let project = Project::new(&[(&format!("{dir}/TEST-Old.xml"), XML)]);
        let report = project.fail(command, &[(&format!("{dir}/TEST-C.xml"), XML)], output).unwrap();
        assert_eq!((report.counts.failed, report.doubt), (2, doubt), "{command}");
        assert_eq!(project.fail(command, &[], output), None);
    }
}
