//! The context of a command: runtime, output streams, environment variables, files, and the host.

use crate::Error;
use crate::access::discovery::Cache;
use crate::args::Output;
use crate::exit::Exit;
use backup::fetched::FetchedBackup;
use base::config::{Config, TokenText};
use base::sync::lock;
use client::remote::Remote;
pub use compose::project::{Access, Build, Entry};
use compose::project::{Files, Project};
use rt::net::BoxFuture;
use rt::storage::Storage;
use rt::{Env, Images, TaskGroup};
use std::collections::BTreeMap;
use std::io::{self, Read, Write};
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// An output stream.
pub type OutputStream = Box<dyn Write + Send>;

/// Standard input, for commands that read it while it arrives.
pub type InputStream = Box<dyn Read + Send>;

/// Bytes of standard input that are read at once.
const INPUT_BYTES: usize = 256 << 10;

/// Reads a whole file; `-` is standard input.
pub type FileReader = Box<dyn Fn(&str) -> io::Result<Vec<u8>> + Send + Sync>;

/// Tells what is at a path, without following a symbolic link there.
pub type FileInspector = fn(&str) -> io::Result<Entry>;

/// Streams a directory as a tar archive. A read fails if a file cannot be archived.
pub type Archiver = fn(&str) -> io::Result<InputStream>;

/// The terminal of standard input, while it passes each key on.
pub struct Terminal {
    /// Returns its rows and columns now.
    pub size: fn() -> Option<(u16, u16)>,
    /// Dropping it restores the earlier settings.
    pub restore: Box<dyn Send + Sync>,
}

/// The local side of `cp`.
#[derive(Clone, Copy)]
pub struct Copier {
    /// Streams a file or directory as a tar archive.
    pub pack: fn(&str) -> io::Result<InputStream>,
    /// Begins to unpack to a destination. The second argument is the path from which the archive
    /// was made, and the third says whether files keep their owners.
    pub unpack: fn(&str, &str, bool) -> io::Result<Box<dyn Unpacker>>,
}

/// Writes the files of a tar archive while it arrives.
pub trait Unpacker: Send {
    fn write(&mut self, bytes: &[u8]) -> io::Result<()>;

    /// Waits until all files are written.
    fn finish(&mut self) -> io::Result<()>;
}

/// Opens the storage at a location, with the environment variables; creates it if the flag is set.
pub type StorageOpener =
    Box<dyn Fn(&str, &BTreeMap<String, String>, bool) -> Result<Storage, String> + Send + Sync>;

/// Gets an image from Docker, Podman or Buildah.
pub type Builder = fn(LocalImage) -> BoxFuture<'static, Result<ImageArchive, Error>>;

/// An image in the store of a builder, or the path of an archive.
#[derive(Default)]
pub struct LocalImage {
    pub name: String,
    /// None: it must exist already.
    pub build: Option<Build>,
    /// The values of the build's secrets, by id.
    pub secrets: BTreeMap<String, Vec<u8>>,
}

/// A temporary file, as from `docker save`.
pub struct ImageArchive {
    pub path: std::path::PathBuf,
    /// Dropping it deletes the file.
    pub guard: Box<dyn Send + Sync>,
}

/// Runs the commands that need the operating system.
pub type Host = Box<dyn Fn(HostCommand) -> BoxFuture<'static, Result<Exit, Error>> + Send + Sync>;

/// A command that only the program can run.
#[derive(Clone, Debug)]
pub enum HostCommand {
    /// Run a manager until it is stopped. The configuration is complete and valid.
    Server(Box<Config>),
    /// Run a worker until it is stopped.
    Worker(Box<crate::daemons::worker::WorkerOptions>),
    /// Run the witness of two sites until it is stopped.
    Witness {
        data_dir: String,
        listen: String,
        metrics_listen: Option<String>,
    },
    /// Create a cluster on this machine, or start the machine again.
    Init(Box<crate::daemons::machine::Machine>),
    /// Restore a lost cluster on this machine.
    InitFromBackup {
        machine: Box<crate::daemons::machine::Machine>,
        source: Arc<crate::backups::total_loss::Source>,
    },
    /// Add this machine to a cluster, or start it again.
    Join(Box<crate::daemons::machine::Join>),
    /// Remove this machine from its cluster.
    Leave(crate::daemons::machine::Leave),
    /// Run a development cluster.
    Dev(crate::daemons::args::Dev),
    /// Replace a file that only the user can read. Creates its directory.
    SavePrivate { path: String, text: TokenText },
    /// Show the write-ahead log in a data directory.
    Wal { dir: String, output: Output },
    /// Write the replica of a volume as a plain image.
    VolumeImage(crate::args::VolumeImage, Output),
    /// Create a cluster from a backup.
    Restore {
        config: Box<Config>,
        backup: FetchedBackup,
        adopt_workers: bool,
        output: Output,
    },
    /// Restore a backup to a temporary cluster, and check it.
    Drill {
        backup: FetchedBackup,
        /// How long the download took.
        fetch_time: Duration,
        /// An error for each one.
        damaged_volumes: Vec<String>,
        output: Output,
    },
    /// Start a copy of a standby in isolation, and check it.
    SiteDrill(Box<operator::sites::drill::CopyDrill>),
    /// Compare data directories after the loss of a majority, and create a cluster from the best.
    Recover {
        config: Box<Config>,
        options: crate::cluster::args::Recover,
        output: Output,
    },
    /// Write files, each with its name and content, to an existing directory.
    Write {
        dir: String,
        files: Vec<(String, Vec<u8>)>,
    },
}

pub struct Context {
    /// Clock, network, randomness.
    pub env: Env,
    /// Tasks that the command starts. The caller stops them.
    pub tasks: TaskGroup,
    pub variables: BTreeMap<String, String>,
    /// Whether standard output is a terminal.
    pub(crate) prints_to_terminal: bool,
    /// Whether commands remember the members of their clusters.
    pub(crate) discovers: bool,
    /// The clusters for which this command does so.
    pub(crate) clusters: Mutex<Vec<(Cache, Remote)>>,
    out: Mutex<OutputStream>,
    err: Mutex<OutputStream>,
    input: Mutex<InputStream>,
    reader: FileReader,
    inspector: FileInspector,
    pub(crate) archiver: Archiver,
    pub(crate) raw_terminal: fn() -> io::Result<Terminal>,
    pub(crate) copier: Copier,
    interrupts: fn() -> BoxFuture<'static, ()>,
    /// None: tags of images are submitted as they are.
    registries: Option<Images>,
    pub(crate) builder: Builder,
    storage: StorageOpener,
    host: Host,
}

/// The result of a command, as JSON and as text.
pub struct CommandOutput {
    pub json: serde_json::Value,
    /// Ends with a newline.
    pub text: String,
    pub exit: Exit,
}

impl CommandOutput {
    /// The result of a command that has succeeded.
    pub fn new(json: serde_json::Value, text: String) -> Self {
        let exit = Exit::Ok;
        CommandOutput { json, text, exit }
    }

    /// The result of a check. One that has not passed has its own exit code.
    pub fn of_check(json: serde_json::Value, text: String, passed: bool) -> Self {
        let exit = if passed { Exit::Ok } else { Exit::CheckFailed };
        CommandOutput { json, text, exit }
    }
}

impl Context {
    /// A context that writes to `out` and `err`, without variables, files or a host.
    pub fn new(env: Env, tasks: TaskGroup, out: OutputStream, err: OutputStream) -> Self {
        Context {
            env,
            tasks,
            variables: BTreeMap::new(),
            prints_to_terminal: false,
            discovers: false,
            clusters: Mutex::default(),
            out: Mutex::new(out),
            err: Mutex::new(err),
            input: Mutex::new(Box::new(io::empty())),
            reader: Box::new(|_| Err(io::ErrorKind::NotFound.into())),
            inspector: |_| Ok(Entry::Missing),
            archiver: |_| Err(io::ErrorKind::Unsupported.into()),
            raw_terminal: || Err(io::ErrorKind::Unsupported.into()),
            copier: Copier {
                pack: |_| Err(io::ErrorKind::Unsupported.into()),
                unpack: |_, _, _| Err(io::ErrorKind::Unsupported.into()),
            },
            interrupts: || Box::pin(std::future::pending()),
            registries: None,
            builder: |_| Box::pin(async { Err(no_host()) }),
            storage: Box::new(|_, _, _| {
                Err("backup storage is not available in this build".to_owned())
            }),
            host: Box::new(|_| Box::pin(async { Err(no_host()) })),
        }
    }

    /// Sets the environment variables.
    pub fn variables(mut self, variables: BTreeMap<String, String>) -> Self {
        self.variables = variables;
        self
    }

    /// Turns on [`crate::access::discovery`], which needs a reader and a host that saves files.
    pub fn with_discovery(mut self) -> Self {
        self.discovers = true;
        self
    }

    /// Sets standard input.
    pub fn input(mut self, input: InputStream) -> Self {
        self.input = Mutex::new(input);
        self
    }

    /// Sets the file reader.
    pub fn reader(mut self, reader: FileReader) -> Self {
        self.reader = reader;
        self
    }

    pub fn with_terminal(mut self, raw: fn() -> io::Result<Terminal>) -> Self {
        self.raw_terminal = raw;
        self
    }

    pub fn with_copier(mut self, copier: Copier) -> Self {
        self.copier = copier;
        self
    }

    /// Sets the source of [`Context::interrupted`].
    pub fn with_interrupts(mut self, interrupts: fn() -> BoxFuture<'static, ()>) -> Self {
        self.interrupts = interrupts;
        self
    }

    /// Catches SIGINT and SIGTERM from now on. The future ends with the first of them.
    pub(crate) fn interrupted(&self) -> BoxFuture<'static, ()> {
        (self.interrupts)()
    }

    pub fn printing_to_terminal(mut self, is_terminal: bool) -> Self {
        self.prints_to_terminal = is_terminal;
        self
    }

    pub fn inspector(mut self, inspector: FileInspector) -> Self {
        self.inspector = inspector;
        self
    }

    pub fn with_archiver(mut self, archiver: Archiver) -> Self {
        self.archiver = archiver;
        self
    }

    /// The variables and files that a Compose file may use.
    pub(crate) fn project(&self, ignore_unsupported: bool) -> Project<'_> {
        Project {
            ignore_unsupported,
            variables: self.variables.clone(),
            files: Some(self),
            ..Project::default()
        }
    }

    pub fn with_builder(mut self, builder: Builder) -> Self {
        self.builder = builder;
        self
    }

    /// Sets the access to registries of images.
    pub fn with_registries(mut self, registries: Option<Images>) -> Self {
        self.registries = registries;
        self
    }

    pub(crate) fn registries(&self) -> Option<&Images> {
        self.registries.as_ref()
    }

    /// Sets the access to storages of backups.
    pub fn with_storage(mut self, storage: StorageOpener) -> Self {
        self.storage = storage;
        self
    }

    /// Opens a storage of backups, for reading or also for writing.
    pub(crate) fn storage(&self, location: &str, writes: bool) -> Result<Storage, Error> {
        (self.storage)(location, &self.variables, writes)
            .map_err(|why| Error::local(why, "check --storage"))
    }

    /// Sets the host for `server`, `worker`, `dev`, `debug wal`, `man` and restores.
    pub fn with_host(mut self, host: Host) -> Self {
        self.host = host;
        self
    }

    /// Hands `command` to the host.
    pub(crate) async fn host(&self, command: HostCommand) -> Result<Exit, Error> {
        (self.host)(command).await
    }

    /// Replaces a file that only the user can read.
    pub(crate) async fn save_private(&self, path: String, text: String) -> Result<(), Error> {
        let text = TokenText(text);
        self.host(HostCommand::SavePrivate { path, text }).await?;
        Ok(())
    }

    /// The next part of standard input; nothing at its end. Blocks until there is some.
    pub(crate) fn read_input(&self) -> Result<Vec<u8>, Error> {
        read_part(&mut lock(&self.input), INPUT_BYTES).map_err(unreadable_input)
    }

    /// Standard input, for a command that must go on while it waits for it.
    pub(crate) fn take_input(&self) -> InputStream {
        std::mem::replace(&mut *lock(&self.input), Box::new(io::empty()))
    }

    /// Reads a file named on the command line.
    pub(crate) fn read(&self, name: &str) -> Result<Vec<u8>, Error> {
        (self.reader)(name).map_err(|error| {
            let message = format!("cannot read {name}: {error}");
            Error::usage(message, "use an existing file, or - for standard input")
        })
    }

    /// Reads a file; none if it does not exist.
    pub(crate) fn read_if_exists(&self, name: &str) -> Result<Option<Vec<u8>>, Error> {
        match (self.reader)(name) {
            Ok(bytes) => Ok(Some(bytes)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(Error::local(format!("cannot read {name}: {error}"), "")),
        }
    }

    pub fn out(&self, text: &str) -> Result<(), Error> {
        self.out_bytes(text.as_bytes())
    }

    pub fn out_bytes(&self, bytes: &[u8]) -> Result<(), Error> {
        let mut out = lock(&self.out);
        out.write_all(bytes)
            .and_then(|()| out.flush())
            .map_err(|error| match error.kind() {
                io::ErrorKind::BrokenPipe => Error::OutputClosed,
                _ => Error::local(format!("cannot write the output: {error}"), ""),
            })
    }

    /// Writes to standard error. Errors are ignored: there is no other place to report them.
    pub fn err(&self, text: &str) {
        self.err_bytes(text.as_bytes());
    }

    pub(crate) fn err_bytes(&self, bytes: &[u8]) {
        let mut err = lock(&self.err);
        drop(err.write_all(bytes).and_then(|()| err.flush()));
    }

    /// Writes a line to standard error.
    pub(crate) fn note(&self, line: &str) {
        self.err(&format!("{line}\n"));
    }

    /// Prints `answer` in the format `output`, and returns its exit code.
    pub fn print(&self, output: Output, answer: &CommandOutput) -> Result<Exit, Error> {
        match output {
            Output::Json => self.out(&format!("{:#}\n", answer.json))?,
            Output::Table => self.out(&answer.text)?,
        }
        Ok(answer.exit)
    }
}

impl Files for Context {
    fn read(&self, path: &str) -> Result<Option<Vec<u8>>, String> {
        match (self.reader)(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            read => read.map(Some).map_err(|error| error.to_string()),
        }
    }

    fn inspect(&self, path: &str) -> Result<Entry, String> {
        match (self.inspector)(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Entry::Missing),
            found => found.map_err(|error| error.to_string()),
        }
    }
}

/// Waits for the next part of `input`, which is empty at its end.
pub(crate) fn read_part(input: &mut InputStream, bytes_max: usize) -> io::Result<Vec<u8>> {
    let mut part = vec![0; bytes_max];
    let length = loop {
        match input.read(&mut part) {
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            read => break read?,
        }
    };
    part.truncate(length);
    Ok(part)
}

pub(crate) fn unreadable_input(error: io::Error) -> Error {
    Error::local(format!("cannot read the input: {error}"), "")
}

pub(crate) fn no_host() -> Error {
    Error::local(
        "this command is not available here",
        "run it with the `seaworthy` binary",
    )
}
