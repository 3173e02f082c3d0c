//! `etcdctl`: etcd's command line client.
//!
//! [`run`] selects the command set (version 3, or version 2 for its command lines if `ETCDCTL_API=2`), finds the command
//! in the table of [`commands`], and reads flags and environment variables. A module under [`cmd`] runs the command. A
//! [`Failure`] becomes a line on standard error and an exit code.

mod child;
mod cmd;
mod command_line;
mod commands;
mod concurrency;
mod connect_advice;
mod diagnosis;
mod env;
mod examples;
mod exit;

use ferrite_cli::go_text;
mod console;
mod contexts;
mod help;
mod key_input;
mod metrics;
mod output;
mod prompt;
mod session;
mod v2;
mod witness;

use std::os::unix::ffi::OsStringExt;
use std::process::ExitCode;

use command_line::{CommandMatch, bad_flag, misnamed, names, suggestion, unknown_command};
use commands::{Action, COMMANDS};
use exit::Failure;
use ferrite_cli::completion;
use ferrite_cli::flags::{ParseError, ParsedFlags};
use session::Session;

/// The etcd version whose behaviour this program implements.
const ETCD_VERSION: &str = "3.7.5";
/// The version of etcd's API.
const API_VERSION: &str = "3.7";

fn main() -> ExitCode {
    let arguments: Vec<Vec<u8>> = std::env::args_os()
        .skip(1)
        .map(OsStringExt::into_vec)
        .collect();
    let runtime = match tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
    {
        Ok(runtime) => runtime,
        Err(error) => {
            console::err(&format!("Error: cannot start: {error}"));
            return ExitCode::from(exit::ERROR);
        }
    };
    let version2 = std::env::var_os(env::API).is_some_and(|v| v == "2") && v2::accepts(&arguments);
    let result = runtime.block_on(async {
        if version2 {
            v2::run(&arguments).await
        } else {
            run(&arguments).await
        }
    });
    // Do not wait for a DNS lookup that may still block another thread.
    runtime.shutdown_background();
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => {
            if let Some(cause) = &failure.cause {
                console::err(cause);
            }
            if let Some(message) = &failure.message {
                console::err(&format!("Error: {message}"));
            }
            if let Some(hint) = &failure.hint {
                console::err(hint);
            }
            ExitCode::from(failure.code)
        }
    }
}

/// The output of `etcdctl version`.
fn version() -> String {
    format!(
        "etcdctl version: {ETCD_VERSION}\nAPI version: {API_VERSION}\nFerrite version: {}\n",
        env!("CARGO_PKG_VERSION")
    )
}

/// Runs a version 3 command line.
async fn run(arguments: &[Vec<u8>]) -> Result<(), Failure> {
    if let Some(request) = completion::Request::parse(arguments) {
        request.answer(&cmd::complete::complete(&request.typed, request.before));
        return Ok(());
    }
    let found = CommandMatch::find(arguments);
    let mut values = ParsedFlags::new(found.known());
    let Some(command) = found.command() else {
        if let Some(index) = values.first_word(&found.arguments) {
            return Err(unknown_command(&cmd::text(&found.arguments[index])));
        }
        return match values.parse(&found.arguments) {
            Ok(_) | Err(ParseError::Help) => {
                console::out(help::root().as_bytes());
                Ok(())
            }
            Err(ParseError::Wrong { message, unknown }) => {
                Err(bad_flag(&found, &message, unknown.as_deref()))
            }
        };
    };
    let words = match values.parse(&found.arguments) {
        Ok(words) => words,
        Err(ParseError::Help) => {
            console::out(help::command(&found.path).as_bytes());
            return Ok(());
        }
        Err(ParseError::Wrong { message, unknown }) => {
            return Err(bad_flag(&found, &message, unknown.as_deref()));
        }
    };
    match command.action {
        Action::Help => {
            console::out(help::command(&found.path).as_bytes());
            if let Some(word) = words.first() {
                // etcd only prints the help and exits with status 0. Report the unknown word as well.
                let typed = cmd::text(word);
                console::err(&misnamed(&found.path, &typed));
                // Fail for a command that etcd has removed, so that a script written for an older version does not
                // continue and start an empty member.
                if commands::moved(&names(&found.path), &typed).is_some() {
                    return Err(Failure::silent(exit::ERROR));
                }
            }
            Ok(())
        }
        Action::HelpTopic => help_topic(&words),
        Action::Options => {
            console::out(help::options().as_bytes());
            Ok(())
        }
        Action::Version => {
            console::out(version().as_bytes());
            Ok(())
        }
        action => dispatch(action, &found, values, &words).await,
    }
}

/// Runs a command that connects to members. As in etcd, its arguments are checked before the environment variables
/// and the global flags.
async fn dispatch(
    action: Action,
    found: &CommandMatch,
    values: ParsedFlags,
    words: &cmd::Words,
) -> Result<(), Failure> {
    use cmd::orders::{self, Order};
    use cmd::{
        auth, check, completion, context, downgrade, drill, elect, endpoint, kv, lease, lock,
        maintenance, member, mirror, role, snapshot, top, txn, user, watch,
    };
    let open = |mut values: ParsedFlags| {
        env::apply(&mut values, &found.inherited(), std::env::vars_os())?;
        contexts::apply(&mut values)?;
        Session::new(values)
    };
    match action {
        Action::Put => {
            let request = kv::put_request(&values, words, &mut console::stdin())?;
            kv::put(&open(values)?, request).await
        }
        Action::Get => {
            let request = kv::get_request(&values, words)?;
            kv::get(&open(values)?, request).await
        }
        Action::Del => {
            let request = kv::del_request(&values, words)?;
            kv::del(&open(values)?, request).await
        }
        Action::Txn => {
            txn::check(words)?;
            txn::run(&open(values)?).await
        }
        Action::Compaction => {
            let request = kv::compaction_request(&values, words)?;
            kv::compaction(&open(values)?, request).await
        }
        Action::LeaseGrant => {
            let request = lease::grant_request(words)?;
            lease::grant(&open(values)?, request).await
        }
        Action::LeaseRevoke => {
            let id = lease::revoke_id(words)?;
            lease::revoke(&open(values)?, id).await
        }
        Action::LeaseTimeToLive => {
            // As in etcd, an invalid ID is reported last.
            let id = lease::time_to_live_id(words);
            if words.len() != 1 {
                return id.map(drop);
            }
            let session = open(values)?;
            lease::time_to_live(&session, id?).await
        }
        Action::LeaseList => lease::list(&open(values)?).await,
        Action::LeaseKeepAlive => {
            let id = lease::keep_alive_id(words)?;
            lease::keep_alive(&open(values)?, id).await
        }
        Action::MemberAdd => {
            let (name, request) = member::add_request(&values, words)?;
            member::add(&open(values)?, name, request).await
        }
        Action::MemberRemove => {
            let request = member::remove_request(words)?;
            member::remove(&open(values)?, request).await
        }
        Action::MemberUpdate => {
            let request = member::update_request(&values, words)?;
            member::update(&open(values)?, request).await
        }
        Action::MemberList => {
            let request = member::list_request(&values)?;
            member::list(&open(values)?, request).await
        }
        Action::MemberPromote => {
            let request = member::promote_request(words)?;
            member::promote(&open(values)?, request).await
        }
        Action::MemberLeave => {
            let order = Order::Leave(orders::member(words, "leave")?);
            orders::run(&open(values)?, order).await
        }
        Action::MemberAdmit => {
            let order = Order::Admit(orders::member(words, "admit")?);
            orders::run(&open(values)?, order).await
        }
        Action::ClusterResize => {
            let order = Order::Resize(orders::voters(words)?);
            orders::run(&open(values)?, order).await
        }
        Action::ClusterInit => {
            cmd::init::check(words)?;
            cmd::init::run(&open(values)?).await
        }
        Action::EndpointHealth => endpoint::health(&open(values)?).await,
        Action::EndpointStatus => endpoint::status(&open(values)?).await,
        Action::EndpointHashKv => endpoint::hash_kv(&open(values)?).await,
        Action::MoveLeader => {
            let target = maintenance::move_leader_target(words)?;
            maintenance::move_leader(&open(values)?, target).await
        }
        Action::AlarmList => {
            maintenance::check_alarm(words, "list")?;
            maintenance::alarm_list(&open(values)?).await
        }
        Action::AlarmDisarm => {
            maintenance::check_alarm(words, "disarm")?;
            maintenance::alarm_disarm(&open(values)?).await
        }
        Action::Defrag => maintenance::defrag(&open(values)?).await,
        Action::SnapshotSave => {
            let path = snapshot::path(words)?;
            snapshot::save(&open(values)?, &path).await
        }
        Action::Watch => {
            let environment = watch::Environment::read()?;
            if values.bool("interactive") {
                return watch::interactive(&open(values)?, &environment).await;
            }
            let order = watch::parse_watch_args(&environment, found.known(), &found.arguments)?;
            watch::once(&open(values)?, order).await
        }
        Action::AuthEnable => {
            auth::check(words, "enable")?;
            auth::enable(&open(values)?).await
        }
        Action::AuthDisable => {
            auth::check(words, "disable")?;
            auth::disable(&open(values)?).await
        }
        Action::AuthStatus => {
            auth::check(words, "status")?;
            auth::status(&open(values)?).await
        }
        Action::UserAdd => {
            let request = user::add_request(&values, words)?;
            user::add(&open(values)?, request).await
        }
        Action::UserDelete => {
            let name = user::name(words, "delete")?;
            user::delete(&open(values)?, name).await
        }
        Action::UserGet => {
            let name = user::name(words, "get")?;
            user::get(&open(values)?, name).await
        }
        Action::UserList => {
            user::check_list(words)?;
            user::list(&open(values)?).await
        }
        Action::UserPasswd => {
            let request = user::passwd_request(&values, words)?;
            user::passwd(&open(values)?, request).await
        }
        Action::UserGrantRole => {
            let refusal = "user grant command requires user name and role name as its argument";
            let (user, role) = user::user_and_role(words, refusal)?;
            user::grant_role(&open(values)?, user, role).await
        }
        Action::UserRevokeRole => {
            let refusal = "user revoke-role requires user name and role name as its argument";
            let (user, role) = user::user_and_role(words, refusal)?;
            user::revoke_role(&open(values)?, user, role).await
        }
        Action::RoleAdd => {
            let name = role::name(words, "add")?;
            role::add(&open(values)?, name).await
        }
        Action::RoleDelete => {
            let name = role::name(words, "delete")?;
            role::delete(&open(values)?, name).await
        }
        Action::RoleGet => {
            let name = role::name(words, "get")?;
            role::get(&open(values)?, name).await
        }
        Action::RoleList => {
            role::check_list(words)?;
            role::list(&open(values)?).await
        }
        Action::RoleGrantPermission => {
            let request = role::grant_request(&values, words)?;
            role::grant(&open(values)?, request).await
        }
        Action::RoleRevokePermission => {
            let (request, key) = role::revoke_request(&values, words)?;
            role::revoke(&open(values)?, request, key).await
        }
        Action::DowngradeValidate => {
            let version = downgrade::version(words)?;
            downgrade::validate(&open(values)?, version).await
        }
        Action::DowngradeEnable => {
            let version = downgrade::version(words)?;
            downgrade::enable(&open(values)?, version).await
        }
        Action::DowngradeCancel => downgrade::cancel(&open(values)?).await,
        Action::Lock => {
            let (name, command) = lock::name(words)?;
            lock::run(&open(values)?, name, command).await
        }
        Action::Elect => match elect::arguments(&values, words)? {
            (name, Some(proposal)) => elect::campaign(&open(values)?, name, proposal).await,
            (name, None) => elect::listen(&open(values)?, name).await,
        },
        Action::CheckPerf => check::perf(&open(values)?).await,
        Action::CheckDatascale => check::datascale(&open(values)?).await,
        Action::MakeMirror => {
            let plan = mirror::plan(&values, words)?;
            mirror::run(&open(values)?, plan).await
        }
        Action::Du => {
            let request = cmd::du::plan(&values, words)?;
            cmd::du::run(&open(values)?, request).await
        }
        Action::Top => {
            let plan = top::plan(&values, words)?;
            top::run(&open(values)?, plan).await
        }
        Action::Drill => {
            let plan = drill::plan(&values, words)?;
            drill::run(&open(values)?, plan).await
        }
        Action::Playground => cmd::playground::run(cmd::playground::plan(&values, words)?).await,
        Action::Console => {
            let plan = cmd::console::plan(&values, words)?;
            cmd::console::run(&open(values)?, plan).await
        }
        Action::Completion => completion::print(words),
        Action::ContextAdd => context::add(&values, words),
        Action::ContextUse => context::select(words),
        Action::ContextList => context::list(words),
        Action::ContextShow => context::show(words),
        Action::ContextRemove => context::remove(words),
        Action::Help | Action::HelpTopic | Action::Options | Action::Version => Ok(()),
    }
}

/// `etcdctl help …`.
fn help_topic(words: &cmd::Words) -> Result<(), Failure> {
    let mut path = Vec::new();
    let mut children = &COMMANDS[..];
    for word in words {
        let name = cmd::text(word);
        let Some(command) = commands::find(children, &name) else {
            // etcd only prints the help and exits with status 0. Report the unknown word as well.
            if path.is_empty() {
                let all: Vec<String> = words
                    .iter()
                    .map(|w| format!("`{}`", cmd::text(w)))
                    .collect();
                console::err(&format!("Unknown help topic [{}]", all.join(" ")));
                if let Some(hint) = suggestion(children, &name) {
                    console::err(hint.trim());
                }
                console::out(help::root().as_bytes());
            } else {
                console::err(&misnamed(&path, &name));
                console::out(help::command(&path).as_bytes());
            }
            return Ok(());
        };
        path.push(command);
        children = command.children;
    }
    console::out(help::command(&path).as_bytes());
    Ok(())
}
