//! Provides a container's image, and reads what the image says about itself.

use std::fs;

use stratavore_journal::names;

use super::Ids;
use crate::isolation::devcontainer::{self, DevContainer, ImageConfig};
use crate::isolation::images::Images;
use crate::isolation::sandbox::workspace;
use crate::isolation::setup::some_of;
use crate::isolation::start_log::StartLog;
use crate::isolation::warden::Warden;
use crate::isolation::{Error, build, refused_builds};

/// Holds the name of a run's image, for `exec` after the run's end.
const IMAGE_FILE: &str = "image";

impl Warden<'_> {
    /// Pulls or builds the image, and merges its metadata with `devcontainer.json`.
    pub(crate) fn provide_image(&self, images: &Images, log: &mut StartLog) -> Result<DevContainer, Error> {
        let sandbox = &self.context.sandbox;
        let tree = workspace(&self.context.project);
        let mut file = match sandbox.image.as_str() {
            "" => devcontainer::parse(&sandbox.pinned.container_files, &tree)?,
            image => DevContainer::of_image(image, &tree),
        };
        let remembered = self.context.sessions_run.0.join(IMAGE_FILE);
        let earlier = fs::read_to_string(&remembered).ok().filter(|image| images.id_of(image).is_some());
        let is_first = earlier.is_none();
        file.image = earlier.map_or_else(|| self.pull_or_build(images, &file, log), Ok)?;
        fs::create_dir_all(images.data_dir.join("images"))
            .and_then(|()| fs::write(remembered, &file.image))
            .ok();

        let (id, config) = inspect(images, &file.image)?;
        file.merge_image(&config);
        if images.runtime.is_docker {
            // Docker's users are the host's, whose files a host agent of another user could not save.
            file.layout.ids =
                Ids { uid: rustix::process::geteuid().as_raw(), gid: rustix::process::getegid().as_raw() };
            file.has_root_entrypoints = false;
            file.left_out.extend(
                file.layout
                    .user
                    .iter()
                    .map(|user| format!("the ids and the sudo of the user {user}, which need podman")),
            );
        } else if let Some(user) = &file.layout.user {
            file.layout.ids = ids_of(images, &id, user)?;
        }
        if is_first {
            self.name_what_is_missing(&file, log);
        }
        file.sidecars.take_if(|_| sandbox.docker.is_none());
        Ok(file)
    }

    fn name_what_is_missing(&self, file: &DevContainer, log: &mut StartLog) {
        file.notes.iter().for_each(|note| log.note(note.clone()));
        if !file.left_out.is_empty() {
            let names = Vec::from_iter(file.left_out.iter().map(String::as_str)).join(", ");
            log.note(format!(
                "devcontainer.json gets nothing of the host, so this is left out: {names:.2000}"
            ));
        }
        if build::lacks_features(file) {
            log.warn("the features of devcontainer.json are left out, because the host lacks @devcontainers/cli; `stratavore doctor` says how to install it".into());
        }
        if (file.wants_docker || file.sidecars.is_some()) && self.context.sandbox.docker.is_none() {
            let what = file.sidecars.as_ref().map_or("Docker", |_| "its other services");
            log.warn(format!(
                "the devcontainer lacks {what}; that takes `stratavore projects set {} --allow @docker`",
                self.context.project
            ));
        }
    }

    fn pull_or_build(
        &self,
        images: &Images,
        file: &DevContainer,
        log: &mut StartLog,
    ) -> Result<String, Error> {
        let context = self.context;
        if !context.sandbox.image.is_empty() {
            // A person has named it.
            return images.ensure(&file.image, context);
        } else if !build::is_needed(file) {
            return match images.find(&file.image, context)? {
                Some(name) => Ok(name),
                None => self.with_fetcher(images, |fetcher| fetcher.ensure(&file.image)),
            };
        }
        let build = |holder| {
            self.with_fetcher(images, |fetcher| {
                build::build(context, fetcher, file, holder, &self.egress.rules())
            })
        };
        if images.runtime.is_docker {
            return build(None);
        }
        let holder = self.start(build::network_holder(context, images), None)?;
        let watched = refused_builds::watch(&context.data_dir, &self.egress, || build(Some(holder.pid)));
        holder.finish();
        let (built, refused) = watched?;
        if !refused.is_empty() {
            log.warn(format!(
                "the image's build was refused {}, so what it fetches from there is missing",
                some_of(&refused)
            ));
        }
        built
    }
}

/// Returns the image's id too.
fn inspect(images: &Images, name: &str) -> std::io::Result<(String, ImageConfig)> {
    let json =
        images.runtime.output(&["image", "inspect", "--format=[{{json .ID}},{{json .Config}}]", name])?;
    Ok(serde_json::from_str(&json)?)
}

/// Asks a container, once for each image.
fn ids_of(images: &Images, image_id: &str, user: &str) -> Result<Ids, Error> {
    const SCRIPT: &str =
        "while read -r key id rest; do case $key in [UG]id:) echo $id; esac; done </proc/self/status";
    let file = images.data_dir.join("image-users").join(names::with_content_hash(image_id, user.as_bytes()));
    let parse = |text: &str| {
        let (uid, gid) = text.trim().split_once('\n')?;
        Some(Ids { uid: uid.parse::<u16>().ok()?.into(), gid: gid.parse::<u16>().ok()?.into() })
    };
    if let Some(ids) = fs::read_to_string(&file).ok().as_deref().and_then(parse) {
        return Ok(ids);
    }
    let walls = "run --rm --pull=never --network=none --cap-drop=ALL --security-opt=no-new-privileges --http-proxy=false --timeout=60 \
        --no-healthcheck --image-volume=ignore --workdir=/ --entrypoint=/bin/sh --user";
    let failed = |output: String| Error::User { user: user.into(), output };
    let output =
        images.runtime.output(&Vec::from_iter(walls.split(' ').chain([user, image_id, "-c", SCRIPT])));
    let output = output.map_err(|error| failed(error.to_string()))?;
    let ids = parse(&output).ok_or_else(|| failed("its ids are not below 65536".into()))?;
    fs::create_dir_all(file.with_file_name("")).and_then(|()| fs::write(file, output)).ok();
    Ok(ids)
}
