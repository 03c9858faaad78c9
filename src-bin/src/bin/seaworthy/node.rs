//! Dispatches what only the Linux build has: the commands that run a node, and its helper
//! processes.

use crate::machine::Start;
use crate::{
    data_mount, dev, drill, has_command, helper, init, machine, print_error, restore_env, runtime,
    save_private, server, shim, site_drill, volume_image, volumes, wal, witness, worker, write,
};
use cli::HostCommand;
use rt::real;
use std::io;
use std::path::Path;

/// Runs a helper process or process 1 of a container, and returns its exit code. None: `args` are
/// for the CLI. A manager first executes the binary again, to select its allocator.
pub(crate) fn run_without_cli(args: &[String]) -> io::Result<Option<u8>> {
    let code = match args {
        [_, word, rest @ ..] if word == real::RUN_KEEPER => real::keep(rest),
        [_, word, rest @ ..] if word == machine::processes::RUN_CHILD => {
            print_error(&format!("{}\n", machine::processes::run_child(rest)));
            1
        }
        [_, word, rest @ ..] if word == shim::RUN_SHIM => shim::run(rest)?,
        [_, word, options] if word == helper::RUN_HELPER => helper::run(options).map(|()| 0)?,
        [_, word, dir] if word == data_mount::CHECK_MOUNT => {
            data_mount::check_for_unit(Path::new(dir)).map(|()| 0)?
        }
        [_, word, options] if volumes::SUBCOMMANDS.contains(&word.as_str()) => {
            volumes::run(word, options).map(|()| 0)?
        }
        [_, word, gateway, has_route] if word == bridge::RUN_PROBE => {
            let gateway = gateway.parse().map_err(io::Error::other)?;
            let blocked = bridge::run_probe(gateway, has_route == "true");
            io::Write::write_all(&mut io::stdout(), blocked.as_bytes()).map(|()| 0)?
        }
        [_, word, rest @ ..] if word == bridge::RUN_PROXY => {
            let runtime = runtime(args)?;
            let ended = runtime.block_on(worker::run_proxy(rest));
            runtime.shutdown_background();
            ended.map(|()| 0)?
        }
        _ if std::process::id() == 1 && has_command(args, &["worker", "dev", "init", "join"]) => {
            runtime(args)?.block_on(init::run(args))?
        }
        _ => {
            if has_command(args, &["server"]) {
                crate::allocator::configure(args)?;
            }
            return Ok(None);
        }
    };
    Ok(Some(code))
}

pub(crate) async fn host(command: HostCommand) -> Result<cli::Exit, cli::Error> {
    match command {
        HostCommand::Server(config) => server::run(*config).await,
        HostCommand::Worker(run) => worker::run(*run).await,
        HostCommand::Witness {
            data_dir,
            listen,
            metrics_listen,
        } => witness::run(&data_dir, &listen, metrics_listen.as_deref()).await,
        HostCommand::Init(options) => machine::run(&options, Start::Init).await,
        HostCommand::InitFromBackup {
            machine: options,
            source,
        } => machine::run(&options, Start::FromBackup(&source)).await,
        HostCommand::Join(join) => machine::run(&join.machine, Start::Join(&join)).await,
        HostCommand::Leave(options) => machine::leave(&options).await,
        HostCommand::Dev(options) => dev::run(&options).await,
        HostCommand::VolumeImage(image, output) => volume_image::run(image, output).await,
        HostCommand::Wal { dir, output } => wal::run(&dir, output).await,
        HostCommand::SavePrivate { path, text } => save_private(&path, &text.0),
        HostCommand::Restore {
            config,
            backup,
            adopt_workers,
            output,
        } => {
            let answer = restore_env::restore(&config, &backup, adopt_workers).await?;
            restore_env::print(output, &answer)
        }
        HostCommand::Drill {
            backup,
            fetch_time,
            damaged_volumes,
            output,
        } => drill::run(backup, fetch_time, damaged_volumes, output).await,
        HostCommand::SiteDrill(drill) => site_drill::run(*drill).await,
        HostCommand::Recover {
            config,
            options,
            output,
        } => restore_env::print(output, &restore_env::recover(&config, &options).await?),
        HostCommand::Write { dir, files } => write(&dir, &files),
    }
}
