//! Builds and exports images with the Docker, Podman or Buildah of this machine.
#![expect(clippy::disallowed_types, reason = "runs on a blocking thread")]

use cli::Error;
use cli::context::{Build, ImageArchive, LocalImage};
use rt::net::BoxFuture;
use std::ffi::OsStr;
use std::fs::File;
use std::io::{self, BufRead, BufReader, Seek, Write};
use std::os::fd::{AsFd, AsRawFd};
use std::os::unix::ffi::OsStrExt;
use std::process::{Command, Stdio};

/// In the order in which they are tried.
const BUILDERS: [&str; 3] = ["docker", "podman", "buildah"];
/// Names the only one to try.
const VARIABLE: &str = "SEAWORTHY_BUILDER";

/// Runs on its own thread, so that the client notices connections that close during a long build.
pub(crate) fn export(image: LocalImage) -> BoxFuture<'static, Result<ImageArchive, Error>> {
    let exporting = tokio::task::spawn_blocking(move || -> Result<ImageArchive, Error> {
        let name = image.name.as_str();
        let is_file = name == "-" || std::fs::metadata(name).is_ok_and(|found| !found.is_dir());
        if image.build.is_none() && is_file {
            let hint = "create the archive with: docker save --output FILE IMAGE";
            return open(name)
                .map_err(|error| Error::local(format!("cannot read {name}: {error}"), hint));
        }
        let builder = choose(&image)?;
        let failed = |verb: &str, error: io::Error| {
            let message = format!("{builder} cannot {verb} {}: {error}", image.name);
            Error::local(message, "no service was changed; see its output above")
        };
        let Some(options) = &image.build else {
            return save(builder, &with_tag(&image.name)).map_err(|error| failed("export", error));
        };
        // A concurrent build may move the tag `latest`, which only keeps the cache alive.
        let own_tag = format!("{}:build-{}", image.name, std::process::id());
        build(builder, &image, options, &own_tag).map_err(|error| failed("build", error))?;
        let saved = save(builder, &own_tag);
        Command::new(builder).arg("rmi").arg(own_tag).output().ok(); // A leftover tag is harmless.
        saved.map_err(|error| failed("export", error))
    });
    Box::pin(async {
        exporting
            .await
            .unwrap_or_else(|error| Err(Error::local(error.to_string(), "")))
    })
}

/// The first builder that works, or that has the image. Docker's CLI may have no daemon.
fn choose(image: &LocalImage) -> Result<&'static str, Error> {
    let (name, chosen) = (
        image.name.as_str(),
        std::env::var(VARIABLE).unwrap_or_default(),
    );
    if !chosen.is_empty() && !BUILDERS.contains(&chosen.as_str()) {
        let message = format!("{VARIABLE} is `{chosen}`");
        return Err(Error::usage(message, "use docker, podman or buildah"));
    }
    let mut reasons = String::new();
    for builder in BUILDERS
        .into_iter()
        .filter(|builder| chosen.is_empty() || chosen == *builder)
    {
        let probe = match (&image.build, builder) {
            (Some(_), _) => vec!["version"],
            (None, "buildah") => vec!["inspect", "--type=image", name],
            (None, _) => vec!["image", "inspect", name],
        };
        let reason = match Command::new(builder).args(probe).output() {
            Ok(output) if output.status.success() => return Ok(builder),
            Ok(output) => String::from_utf8_lossy(&output.stderr).trim().to_owned(),
            Err(error) if error.kind() == io::ErrorKind::NotFound => "not installed".to_owned(),
            Err(error) => error.to_string(),
        };
        reasons += &format!("\n  {builder}: {reason}");
    }
    Err(match image.build {
        Some(_) => Error::local(
            format!("`build` needs Docker, Podman or Buildah on this machine:{reasons}"),
            "install one, for example with `apt install buildah`",
        ),
        None => Error::local(
            format!("{name} is neither a file nor a local image:{reasons}"),
            "check its name, or build it first",
        ),
    })
}

fn build(builder: &str, image: &LocalImage, build: &Build, own_tag: &str) -> io::Result<()> {
    let mut command = Command::new(builder);
    command
        .args(["build", "--tag", image.name.as_str(), "--tag", own_tag])
        .args(&build.options);
    command.args(
        build
            .platform
            .as_ref()
            .map(|platform| format!("--platform={platform}")),
    );
    // The OCI format drops HEALTHCHECK. This also reaches a Podman that is installed as `docker`.
    command.env("BUILDAH_FORMAT", "docker");
    if builder == "docker" {
        if std::env::var_os("DOCKER_BUILDKIT").is_none() && is_buildkit_opt_in() {
            command.env("DOCKER_BUILDKIT", "1");
        }
        command.env("BUILDX_NO_DEFAULT_ATTESTATIONS", "1");
        // Any but the default builder keeps the image to itself.
        command.args(std::env::var_os("BUILDX_BUILDER").map(|_| "--load"));
    } else {
        // Without the cache no layer is reused.
        command.arg("--layers");
    }
    for (number, (id, value)) in image.secrets.iter().enumerate() {
        let variable = format!("BUILD_SECRET_{number}");
        command.arg(format!("--secret=id={id},env={variable}"));
        command.env(variable, OsStr::from_bytes(value));
    }
    // Standard output is for the result of the command.
    command.stdin(Stdio::null()).stdout(io::stderr());
    if let Some(text) = &build.inline_dockerfile {
        let mut file = tempfile::tempfile()?;
        file.write_all(text.as_bytes())?;
        file.rewind()?;
        command.arg("--file=-").stdin(file);
    }
    run(command.arg(&build.context))
}

/// Compose builds with BuildKit, and Dockerfiles rely on it. Docker does so by default from version
/// 23, where the variable is an error without the buildx plugin.
fn is_buildkit_opt_in() -> bool {
    let version = Command::new("docker").arg("--version").output();
    version.is_ok_and(|version| {
        let text = String::from_utf8_lossy(&version.stdout);
        let major = text
            .split([' ', '.'])
            .find_map(|word| word.parse::<u32>().ok());
        major.is_some_and(|major| major < 23)
    })
}

/// Without a tag, `docker save` exports all images of the repository.
fn with_tag(name: &str) -> String {
    let is_id = name.len() >= 12 && name.bytes().all(|byte| byte.is_ascii_hexdigit());
    let last = name.rsplit('/').next().unwrap_or(name);
    let tag = if is_id || last.contains(':') {
        ""
    } else {
        ":latest"
    };
    format!("{name}{tag}")
}

/// An upload seeks in its archive, so a pipe or a compressed file is copied first.
fn open(name: &str) -> io::Result<ImageArchive> {
    let file = if name == "-" {
        File::from(io::stdin().as_fd().try_clone_to_owned()?)
    } else {
        File::open(name)?
    };
    let is_seekable = name != "-" && file.metadata()?.is_file();
    let mut reader = BufReader::new(file);
    let is_gzip = reader.fill_buf()?.starts_with(&[0x1f, 0x8b]);
    if is_seekable && !is_gzip {
        return Ok(ImageArchive {
            path: name.into(),
            guard: Box::new(()),
        });
    }
    let mut copy = temporary_file()?;
    if is_gzip {
        io::copy(&mut flate2::bufread::MultiGzDecoder::new(reader), &mut copy)?;
    } else {
        io::copy(&mut reader, &mut copy)?;
    }
    Ok(archive_of(copy))
}

fn save(builder: &str, name: &str) -> io::Result<ImageArchive> {
    let file = temporary_file()?;
    let mut command = Command::new(builder);
    match builder {
        "buildah" => command.args(["push", "--quiet", name, "docker-archive:/dev/stdout"]),
        "podman" => command.args(["save", "--quiet", name]),
        _ => command.args(["save", name]),
    };
    run(command.stdout(file.try_clone()?))?;
    Ok(archive_of(file))
}

/// The file has no name, so an interrupted command leaves nothing behind.
fn temporary_file() -> io::Result<File> {
    // `/tmp` is often in memory.
    let dir = std::env::var_os("TMPDIR").unwrap_or_else(|| "/var/tmp".into());
    tempfile::tempfile_in(dir).or_else(|_| tempfile::tempfile())
}

fn archive_of(file: File) -> ImageArchive {
    let descriptors = if cfg!(target_os = "linux") {
        "/proc/self/fd"
    } else {
        "/dev/fd"
    };
    ImageArchive {
        path: format!("{descriptors}/{}", file.as_raw_fd()).into(),
        guard: Box::new(file),
    }
}

fn run(command: &mut Command) -> io::Result<()> {
    let status = command.status()?;
    if status.success() {
        Ok(())
    } else {
        Err(io::Error::other(status.to_string()))
    }
}
