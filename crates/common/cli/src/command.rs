//! A command of `etcdctl` or `etcdutl`. One entry has its name, help, flags, examples and the function that runs it.

use crate::flags::Flag;

/// What a command does. `R` is the type of the program's functions.
#[derive(Clone, Copy)]
pub enum Action<R> {
    /// It only has subcommands.
    Group,
    /// Prints help about a topic.
    Help,
    /// Prints versions.
    Version,
    /// Prints a completion script.
    Completion,
    /// Runs a function of the program.
    Run(R),
}

/// One command. Only a name, a line of help and an action are required; each other field has a method that sets it.
pub struct Command<R: 'static> {
    /// Its name.
    pub name: &'static str,
    /// The heading in the program's help, if that has headings.
    pub heading: &'static str,
    /// What it does.
    pub action: Action<R>,
    pub(crate) help: &'static str,
    pub(crate) usage: &'static str,
    pub(crate) takes_operands: bool,
    pub(crate) refusal: Option<&'static str>,
    pub(crate) long_help: &'static str,
    pub(crate) flags: &'static [Flag],
    pub(crate) required: &'static [&'static str],
    pub(crate) examples: &'static [(&'static str, &'static str)],
    pub(crate) children: &'static [Self],
    is_extension: bool,
}

impl<R: Copy> Command<R> {
    /// Defines a command with one line of help.
    pub const fn with_action(name: &'static str, help: &'static str, action: Action<R>) -> Self {
        Self {
            name,
            heading: "",
            action,
            help,
            usage: "",
            takes_operands: false,
            refusal: None,
            long_help: "",
            flags: &[],
            required: &[],
            examples: &[],
            children: &[],
            is_extension: false,
        }
    }

    /// Defines a command that runs a function.
    pub const fn new(name: &'static str, run: R, help: &'static str) -> Self {
        Self::with_action(name, help, Action::Run(run))
    }

    /// Defines a command that only has subcommands. They inherit its flags.
    pub const fn group(name: &'static str, children: &'static [Self], help: &'static str) -> Self {
        let group = Self::with_action(name, help, Action::Group).operands("<subcommand>");
        Self { children, ..group }
    }

    /// Sets the heading.
    pub const fn heading(self, heading: &'static str) -> Self {
        Self { heading, ..self }
    }

    /// Sets the usage line after the name, for a command that takes only flags.
    pub const fn usage(self, usage: &'static str) -> Self {
        Self { usage, ..self }
    }

    /// Sets the usage line of a command that takes operands. Its function counts them. All other commands refuse any operand.
    pub const fn operands(mut self, usage: &'static str) -> Self {
        self.takes_operands = true;
        self.usage(usage)
    }

    /// Replaces the message with which the command refuses an operand.
    pub const fn refusal(mut self, message: &'static str) -> Self {
        self.refusal = Some(message);
        self
    }

    /// Sets more help, for the command's own page.
    pub const fn long_help(self, long_help: &'static str) -> Self {
        Self { long_help, ..self }
    }

    /// Sets the flags.
    pub const fn flags(self, flags: &'static [Flag]) -> Self {
        Self { flags, ..self }
    }

    /// Names the required flags.
    pub const fn required(self, required: &'static [&'static str]) -> Self {
        Self { required, ..self }
    }

    /// Sets the examples: a purpose and the command line for it.
    pub const fn examples(self, examples: &'static [(&'static str, &'static str)]) -> Self {
        Self { examples, ..self }
    }

    /// Marks a command that etcd does not have. A prefix that is unambiguous among etcd's commands stands for etcd's command,
    /// because scripts use it.
    pub const fn extension(mut self) -> Self {
        self.is_extension = true;
        self
    }
}

/// Finds a command by its name or by an unambiguous prefix of it.
pub(crate) fn find<R>(commands: &'static [Command<R>], name: &[u8]) -> Option<&'static Command<R>> {
    if let Some(command) = commands.iter().find(|c| c.name.as_bytes() == name) {
        return Some(command);
    }
    let (own, etcds): (Vec<_>, Vec<_>) = commands
        .iter()
        .filter(|c| c.name.as_bytes().starts_with(name))
        .partition(|c| c.is_extension);
    match (&etcds[..], &own[..]) {
        ([command], _) | ([], [command]) => Some(command),
        _ => None,
    }
}

/// Formats commands under a title for a help page, one per line. The text is empty without commands.
pub fn list<R: 'static>(
    title: &str,
    commands: impl Iterator<Item = &'static Command<R>> + Clone,
) -> String {
    let Some(width) = commands.clone().map(|c| c.name.len()).max() else {
        return String::new();
    };
    let lines = commands.map(|c| format!("  {:width$}  {}\n", c.name, c.help));
    format!("\n{title}\n{}", lines.collect::<String>())
}
