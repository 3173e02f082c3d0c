//! Interprets a command line with a tree of commands: finds the command, parses its flags, and answers requests for help, versions
//! and completion. The program runs all other commands.

use std::borrow::Cow;

use crate::command::{self, Action, Command};
use crate::completion::{self, Answer, Candidate, Directive, Request};
use crate::flags::{self, Flag, ParseError, ParsedFlags};
use crate::go_text::quote;
use crate::{console, similar};

/// The etcd version whose behaviour the programs implement.
const ETCD_VERSION: &str = "3.7.5";
/// The version of etcd's API.
const API_VERSION: &str = "3.7";

/// A program with subcommands. `R` is the type of the functions that run them.
pub struct Program<R: 'static> {
    /// Its name.
    pub name: &'static str,
    /// The flags of every command.
    pub flags: &'static [Flag],
    /// The top-level commands.
    pub commands: &'static [Command<R>],
    /// What etcd has moved to another program: the full name of a command, its former subcommand or flag, and the replacement.
    pub moved: &'static [(&'static str, &'static str, &'static str)],
    /// Whether unknown subcommands and help topics get suggestions, as unknown top-level commands do.
    pub suggests_subcommands: bool,
    /// Formats a help page.
    pub help: fn(&CommandMatch<R>) -> String,
    /// Answers the request of a shell.
    pub complete: fn(&CommandMatch<R>, &Request<'_>) -> Answer,
}

/// A mistake on the command line.
#[derive(Debug, Default)]
pub struct UsageError {
    /// The command takes no operands, and got one. The programs have a separate exit code for that.
    pub is_surplus: bool,
    /// The text to print after `Error: `; `None` if everything has been printed already.
    pub message: Option<String>,
    /// Additional lines to print below the message.
    pub hint: Option<String>,
}

impl UsageError {
    fn with_hint(command: &str, message: String, advice: &str) -> Self {
        Self {
            is_surplus: false,
            message: Some(message),
            hint: Some(format!("{advice}Run '{command} --help' for usage.")),
        }
    }
}

/// The input of a command's function.
pub struct Invocation {
    /// The flags.
    pub values: ParsedFlags,
    /// The arguments that are no flags.
    pub words: Vec<Vec<u8>>,
    /// All arguments without the names of the commands.
    pub arguments: Vec<Vec<u8>>,
    /// The global flags, and those of the parent commands.
    pub inherited: Vec<&'static Flag>,
    full_name: String,
}

impl Invocation {
    /// Creates an error that points to the command's help.
    pub fn usage_error(&self, message: String) -> UsageError {
        UsageError::with_hint(&self.full_name, message, "")
    }
}

impl<R: Copy> Program<R> {
    /// The output of `version`.
    pub fn version(&self) -> String {
        let (name, own) = (self.name, env!("CARGO_PKG_VERSION"));
        format!(
            "{name} version: {ETCD_VERSION}\nAPI version: {API_VERSION}\nFerrite version: {own}\n"
        )
    }

    /// Finds the command in the arguments. Flags may precede, separate and follow the names of commands.
    pub fn find(&'static self, arguments: &[Vec<u8>]) -> CommandMatch<R> {
        self.descend(arguments, CommandMatch::first_word)
    }

    /// Finds the topic of `help`. Every word counts as a name.
    pub fn topic(&'static self, words: &[Vec<u8>]) -> CommandMatch<R> {
        self.descend(words, |found| found.arguments.first().map(|_| 0))
    }

    fn descend(
        &'static self,
        arguments: &[Vec<u8>],
        next_name: fn(&CommandMatch<R>) -> Option<usize>,
    ) -> CommandMatch<R> {
        let mut found = CommandMatch {
            program: self,
            path: Vec::new(),
            arguments: arguments.to_vec(),
        };
        while let Some(index) = next_name(&found)
            && let Some(command) = command::find(found.children(), &found.arguments[index])
        {
            found.arguments.remove(index);
            found.path.push(command);
        }
        found
    }

    /// Returns the function to run and its input, or `None` if the command line has been answered.
    ///
    /// # Errors
    /// A command or a flag is unknown, invalid or missing.
    pub fn interpret(
        &'static self,
        arguments: &[Vec<u8>],
    ) -> Result<Option<(R, Invocation)>, UsageError> {
        if let Some(request) = Request::parse(arguments) {
            request.answer(&(self.complete)(&self.find(request.before), &request));
            return Ok(None);
        }
        let found = self.find(arguments);
        let (Some(call), Some(command)) = (found.parse()?, found.command()) else {
            found.print_help();
            return Ok(None);
        };
        for warning in call.values.warnings() {
            console::err(&format!("Warning: {warning}"));
        }
        match command.action {
            Action::Run(run) => return Ok(Some((run, call))),
            Action::Group => found.print_group(call.words.first())?,
            Action::Help => self.topic(&call.words).print_topic(),
            Action::Version => console::out(self.version().as_bytes()),
            Action::Completion => console::out(self.script(&call)?.as_bytes()),
        }
        Ok(None)
    }

    fn script(&self, call: &Invocation) -> Result<String, UsageError> {
        let message = match &call.words[..] {
            [shell] => match completion::script(self.name, shell) {
                Some(script) => return Ok(script),
                None => format!("invalid argument {} for {:?}", quote(shell), call.full_name),
            },
            words => format!("accepts 1 arg(s), received {}", words.len()),
        };
        Err(UsageError {
            message: Some(message),
            ..UsageError::default()
        })
    }
}

/// A command found on the command line.
pub struct CommandMatch<R: 'static> {
    /// The program that has it.
    pub program: &'static Program<R>,
    /// The arguments without the names of the commands.
    pub arguments: Vec<Vec<u8>>,
    /// The command and its parents, from the top level down.
    path: Vec<&'static Command<R>>,
}

impl<R> CommandMatch<R> {
    /// The command; `None` if the arguments name none.
    pub fn command(&self) -> Option<&'static Command<R>> {
        self.path.last().copied()
    }

    /// The commands that can follow.
    pub fn children(&self) -> &'static [Command<R>] {
        self.command().map_or(self.program.commands, |c| c.children)
    }

    /// The names of the command's parents and its own.
    pub fn names(&self) -> Vec<&'static str> {
        self.path.iter().map(|c| c.name).collect()
    }

    /// The same after the name of the program, with spaces.
    pub fn full_name(&self) -> String {
        [vec![self.program.name], self.names()].concat().join(" ")
    }

    /// The flags of the command, and then those of its parents.
    pub fn own_flags(&self) -> Vec<&'static Flag> {
        self.path.iter().rev().flat_map(|c| c.flags).collect()
    }

    /// All flags that the command accepts.
    pub fn known(&self) -> Vec<&'static Flag> {
        self.flags_down_to(self.path.len())
    }

    fn flags_down_to(&self, depth: usize) -> Vec<&'static Flag> {
        let own = self.path.iter().take(depth).flat_map(|c| c.flags);
        self.program.flags.iter().chain(own).collect()
    }

    /// The arguments that are no flags; `None` if the flags cannot be parsed.
    pub fn words(&self) -> Option<Vec<Vec<u8>>> {
        ParsedFlags::new(self.known()).parse(&self.arguments).ok()
    }

    /// Offers the subcommands that begin with `typed`.
    pub fn subcommands(&self, typed: &str) -> Answer {
        let matching = self.children().iter().filter(|c| c.name.starts_with(typed));
        let mut candidates: Vec<_> = matching.map(|c| Candidate::new(c.name, c.help)).collect();
        candidates.sort_by(|a, b| a.word.cmp(&b.word));
        (candidates, Directive::NoFiles)
    }

    /// The command's help without the global flags; `None` without a command. `title` precedes the subcommands.
    pub fn description(&self, title: &str) -> Option<String> {
        let (command, name) = (self.command()?, self.full_name());
        let mut text = format!("{}\n\nUsage:\n  {name} {}\n", command.help, command.usage);
        if !command.long_help.is_empty() {
            text += &format!("\n{}\n", command.long_help);
        }
        text += &command::list(title, command.children.iter());
        if !command.examples.is_empty() {
            text += "\nExamples:";
        }
        for (purpose, line) in command.examples {
            text += &format!("\n  # {purpose}\n  {line}\n");
        }
        if !self.own_flags().is_empty() {
            text += &format!("\nFlags:\n{}", flags::help(&self.own_flags()));
        }
        Some(text)
    }

    fn first_word(&self) -> Option<usize> {
        ParsedFlags::new(self.known()).first_word(&self.arguments)
    }

    /// Parses the arguments. Returns `None` if they ask for help.
    pub(crate) fn parse(&self) -> Result<Option<Invocation>, UsageError> {
        let full_name = self.full_name();
        let refuse =
            |message, advice: &str| Err(UsageError::with_hint(&full_name, message, advice));
        let first_word = self.first_word().map(|at| text(&self.arguments[at]));
        if let (None, Some(typed)) = (self.command(), &first_word) {
            let similar = self.suggestion(typed).map(|text| format!("\n{text}\n\n"));
            let advice = self.moved_hint(typed) + &similar.unwrap_or_default();
            return refuse(self.unknown(typed.as_bytes()), &advice);
        }
        let mut values = ParsedFlags::new(self.known());
        let words = match values.parse(&self.arguments) {
            Ok(words) => words,
            Err(ParseError::Help) => return Ok(None),
            Err(ParseError::Wrong { message, unknown }) => {
                let advice = self.flag_advice(unknown.as_deref(), first_word.as_deref());
                return refuse(message, &advice);
            }
        };
        let required = self.path.iter().flat_map(|c| c.required);
        let missing = required.filter(|name| !values.changed(name));
        let missing = Vec::from_iter(missing.map(|name| format!("{name:?}"))).join(", ");
        if !missing.is_empty() {
            return refuse(format!("required flag(s) {missing} not set"), "");
        }
        self.refuse_operand(words.first())?;
        Ok(Some(Invocation {
            values,
            words,
            arguments: self.arguments.clone(),
            inherited: self.flags_down_to(self.path.len().saturating_sub(1)),
            full_name,
        }))
    }

    /// Fails if the command takes no operands. The message does not repeat the operand, which may be a password.
    fn refuse_operand(&self, operand: Option<&Vec<u8>>) -> Result<(), UsageError> {
        let command = self.command().filter(|it| !it.takes_operands);
        let (Some(command), Some(operand)) = (command, operand) else {
            return Ok(());
        };
        let usual = || format!("{} command accepts no arguments", self.names().join(" "));
        let is_switch_value = matches!(&operand[..], b"true" | b"false");
        Err(UsageError {
            is_surplus: true,
            message: Some(command.refusal.map_or_else(usual, str::to_owned)),
            hint: is_switch_value.then(|| {
                format!(
                    "A switch takes its value after =, as in --flag={}.",
                    text(operand)
                )
            }),
        })
    }

    fn flag_advice(&self, unknown: Option<&str>, first_word: Option<&str>) -> String {
        let typed = unknown.into_iter().chain(first_word);
        let moved: String = typed.map(|word| self.moved_hint(word)).collect();
        let names = self.known().into_iter().map(|flag| flag.name);
        match unknown.and_then(|typed| similar(names, typed).first().copied()) {
            Some(name) if moved.is_empty() => format!("Did you mean --{name}?\n"),
            _ => moved,
        }
    }

    fn print_help(&self) {
        console::out((self.program.help)(self).as_bytes());
    }

    /// For an unknown subcommand, etcd prints the help and succeeds. Ferrite fails, so that a script does not go on.
    fn print_group(&self, word: Option<&Vec<u8>>) -> Result<(), UsageError> {
        self.print_help();
        let Some(word) = word else { return Ok(()) };
        let typed = text(word);
        self.report(self.unknown(word), &typed, &self.moved_hint(&typed));
        Err(UsageError::default())
    }

    /// An unknown topic is reported, and is no failure either.
    fn print_topic(&self) {
        let words: Vec<_> = self.arguments.iter().map(|word| text(word)).collect();
        match words.first() {
            Some(typed) if self.path.is_empty() => {
                let message = format!("Unknown help topic [`{}`]", words.join("` `"));
                self.report(message, typed, "");
            }
            Some(typed) => self.report(
                self.unknown(typed.as_bytes()),
                typed,
                &self.moved_hint(typed),
            ),
            None => {}
        }
        self.print_help();
    }

    fn report(&self, mut message: String, typed: &str, hint: &str) {
        if self.program.suggests_subcommands {
            message.extend(self.suggestion(typed).map(|text| format!("\n{text}")));
        }
        console::err(format!("{message}\n{hint}").trim_end());
    }

    fn unknown(&self, typed: &[u8]) -> String {
        let typed = quote(typed);
        format!("unknown command {typed} for {:?}", self.full_name())
    }

    /// Lists the subcommands that are similar to a word.
    fn suggestion(&self, typed: &str) -> Option<String> {
        let names = similar(self.children().iter().map(|c| c.name), typed);
        (!names.is_empty()).then(|| format!("Did you mean this?\n\t{}", names.join("\n\t")))
    }

    /// Returns a line that names the replacement of a removed subcommand or flag, or an empty string.
    fn moved_hint(&self, typed: &str) -> String {
        let mut moved = self.program.moved.iter();
        let found = moved.find(|(command, word, _)| *command == self.full_name() && *word == typed);
        found.map_or_else(String::new, |(.., now)| {
            format!("This works on files, and is done by another program: {now}\n")
        })
    }
}

fn text(word: &[u8]) -> Cow<'_, str> {
    String::from_utf8_lossy(word)
}
