//! Shell completion by request: the shell runs `<program> __complete <words>`, and the program answers what can follow.
//!
//! Requests and answers have the format of cobra, the command-line library of etcd's programs, so that completion
//! scripts installed for those programs continue to work. Each line of the answer is a candidate, optionally with a tab
//! and a description. The last line is a colon and a number with [`Directive`] flags.

use crate::console;
use crate::flags::{Flag, Kind, ParsedFlags};

/// Name of the command that answers with descriptions.
const REQUEST: &str = "__complete";
/// Name of the command that answers without descriptions.
const REQUEST_NO_DESCRIPTIONS: &str = "__completeNoDesc";

/// What the shell does with the candidates.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Directive {
    /// Complete names of files if there are no candidates.
    Files,
    /// Never complete names of files.
    NoFiles,
}

impl Directive {
    fn number(self) -> u8 {
        match self {
            Self::Files => 0,
            Self::NoFiles => 4,
        }
    }

    /// Cobra's name of the directive.
    pub fn name(self) -> &'static str {
        match self {
            Self::Files => "ShellCompDirectiveDefault",
            Self::NoFiles => "ShellCompDirectiveNoFileComp",
        }
    }
}

/// A word that can follow.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Candidate {
    /// The word.
    pub word: String,
    /// A description of one line; may be empty.
    pub help: String,
}

impl Candidate {
    /// Creates a candidate.
    pub fn new(word: impl Into<String>, help: &str) -> Self {
        Self {
            word: word.into(),
            help: help.to_owned(),
        }
    }
}

/// The words that can follow, and what the shell does with them.
pub type Answer = (Vec<Candidate>, Directive);

/// Offers nothing.
pub const NOTHING: Answer = (Vec::new(), Directive::NoFiles);
/// Lets the shell offer the names of files.
pub const FILES: Answer = (Vec::new(), Directive::Files);
/// The shells that have a script.
pub const SHELLS: &[&str] = &["bash", "zsh", "fish", "powershell"];

/// Offers the values of `--write-out` or of a boolean flag; `None` for any other flag.
pub fn common_values(flag: &Flag, typed: &str) -> Option<Answer> {
    let words: &[&str] = match (flag.name, flag.kind) {
        ("write-out", _) => &["fields", "json", "protobuf", "simple", "table"],
        (_, Kind::Bool) => &["true", "false"],
        _ => return None,
    };
    Some(fixed(words, typed))
}

/// Offers the words that begin with `typed`.
pub fn fixed(words: &[&str], typed: &str) -> Answer {
    let matching = words.iter().filter(|word| word.starts_with(typed));
    let candidates = matching.map(|word| Candidate::new(*word, "")).collect();
    (candidates, Directive::NoFiles)
}

/// Offers the names of flags that begin with `typed`.
pub fn flag_names(flags: impl IntoIterator<Item = &'static Flag>, typed: &str) -> Answer {
    let mut candidates = vec![Candidate::new("--help", "print help")];
    for flag in flags {
        candidates.push(Candidate::new(format!("--{}", flag.name), flag.help));
        if let Some(short) = flag.short {
            candidates.push(Candidate::new(format!("-{short}"), flag.help));
        }
    }
    candidates.retain(|candidate| candidate.word.starts_with(typed));
    candidates.sort_by(|a, b| a.word.cmp(&b.word));
    (candidates, Directive::NoFiles)
}

/// Returns the flag whose value is being typed, and the typed part of the value. The value is the word after the flag
/// or follows an equals sign. The flag is `None` if it is unknown.
pub fn typed_value<'a>(
    known: &[&'static Flag],
    before: &[Vec<u8>],
    typed: &'a str,
) -> Option<(Option<&'static Flag>, &'a str)> {
    let named = |written: &str| {
        let mut known = known.iter().copied();
        match written.strip_prefix("--") {
            Some(name) => known.find(|flag| flag.name == name),
            None => {
                let short = written.chars().nth(1);
                known.find(|flag| flag.short.is_some() && flag.short == short)
            }
        }
    };
    let last = before.last().map(|last| String::from_utf8_lossy(last));
    if let Some(flag) = last.filter(|last| last.starts_with('-'))
        && ParsedFlags::new(known.to_vec()).takes_next(&flag)
    {
        return Some((named(&flag), typed));
    }
    let (flag, value) = typed.split_once('=')?;
    flag.starts_with('-').then(|| (named(flag), value))
}

/// The request of a shell.
#[derive(Debug)]
pub struct Request<'a> {
    /// The words before the one to complete, without the program's name.
    pub before: &'a [Vec<u8>],
    /// The typed part of the word to complete.
    pub typed: String,
    descriptions: bool,
}

impl<'a> Request<'a> {
    /// Parses a command line; `None` if it is another command.
    pub fn parse(arguments: &'a [Vec<u8>]) -> Option<Self> {
        let (name, words) = arguments.split_first()?;
        let descriptions = name == REQUEST.as_bytes();
        if !descriptions && name != REQUEST_NO_DESCRIPTIONS.as_bytes() {
            return None;
        }
        let (typed, before) = match words.split_last() {
            Some((typed, before)) => (String::from_utf8_lossy(typed).into_owned(), before),
            None => (String::new(), words),
        };
        Some(Self {
            before,
            typed,
            descriptions,
        })
    }

    /// Prints the answer.
    pub fn answer(&self, (candidates, directive): &Answer) {
        console::out(answer(candidates, *directive, self.descriptions).as_bytes());
        console::err(&format!(
            "Completion ended with directive: {}",
            directive.name()
        ));
    }
}

/// Formats an answer.
fn answer(candidates: &[Candidate], directive: Directive, descriptions: bool) -> String {
    let mut text = String::new();
    for Candidate { word, help } in candidates {
        text.push_str(word);
        if descriptions && !help.is_empty() {
            text.push('\t');
            text.push_str(help);
        }
        text.push('\n');
    }
    text.push_str(&format!(":{}\n", directive.number()));
    text
}

/// Returns the script that makes a shell send requests to `program`; `None` if the shell is not supported.
pub fn script(program: &str, shell: &[u8]) -> Option<String> {
    let template = match shell {
        b"bash" => BASH,
        b"zsh" => ZSH,
        b"fish" => FISH,
        b"powershell" => POWERSHELL,
        _ => return None,
    };
    let function = program.replace('-', "_");
    let text = template.replace("FUNCTION", &function);
    Some(text.replace("PROGRAM", program))
}

const BASH: &str = r#"# completion of PROGRAM
_FUNCTION() {
  local -a words=()
  local i word last=-1 glued="" line directive=0
  # Bash splits words at "=" and ":".
  for ((i = 1; i <= COMP_CWORD; i++)); do
    word="${COMP_WORDS[i]}"
    if [[ $last -ge 0 && ( -n "$glued" || "$word" == [=:]* ) ]]; then
      words[last]+="$word"
    else
      last=$((last + 1))
      words[last]="$word"
    fi
    glued=""
    if [[ "$word" == [=:]* ]]; then glued=1; fi
  done
  COMPREPLY=()
  while IFS= read -r line; do
    case "$line" in
    :*) directive="${line#:}" ;;
    *) COMPREPLY+=("$line") ;;
    esac
  done < <("${COMP_WORDS[0]/#\~/$HOME}" __completeNoDesc "${words[@]}" 2>/dev/null)
  if ((directive & 4)); then compopt +o default 2>/dev/null; fi
  return 0
}
complete -o default -F _FUNCTION PROGRAM
"#;

const ZSH: &str = r#"#compdef PROGRAM
_FUNCTION() {
  local -a candidates
  local line directive=0
  for line in "${(@f)$("${(Q)words[1]/#\~/$HOME}" __complete "${(@Q)words[2,CURRENT]}" 2>/dev/null)}"; do
    case "$line" in
    :*) directive="${line#:}" ;;
    *) candidates+=("${${line//:/\\:}/$'\t'/:}") ;;
    esac
  done
  if [[ "$PREFIX" == -*=* ]]; then compset -P '*='; fi
  if (( $#candidates )); then
    _describe PROGRAM candidates
  elif (( ! (directive & 4) )); then
    _files
  fi
}
if [ "$funcstack[1]" = "_FUNCTION" ]; then _FUNCTION "$@"; else compdef _FUNCTION PROGRAM; fi
"#;

const FISH: &str = r#"# completion of PROGRAM
function __FUNCTION_complete
  set -l words (commandline -opc)
  set -l last (commandline -ct)
  set -l flag (string match -r -- '^-.*=' "$last")
  set -l lines ($words[1] __complete $words[2..-1] "$last" 2>/dev/null)
  for line in $lines[1..-2]
    echo -- "$flag$line"
  end
  if test (count $lines) -eq 1; and test "$lines[1]" = ":0"
    __fish_complete_path "$last"
  end
end
complete -c PROGRAM -e
complete -c PROGRAM -f -a '(__FUNCTION_complete)'
"#;

const POWERSHELL: &str = r#"# completion of PROGRAM
Register-ArgumentCompleter -Native -CommandName PROGRAM -ScriptBlock {
  param($word, $ast, $position)
  $words = @($ast.CommandElements | Select-Object -Skip 1 |
    Where-Object { $_.Extent.StartOffset -lt $position } | ForEach-Object { "$_" })
  if ($word -eq '') {
    # Older versions do not pass an empty argument.
    $words += if ($PSVersionTable.PSVersion -lt [version]'7.3') { '""' } else { '' }
  }
  $flag = if ($word -match '^-.*=') { $Matches[0] } else { '' }
  $lines = @(& $ast.CommandElements[0].ToString() __complete @words 2>$null)
  # Without a result PowerShell completes file names.
  if ($lines.Count -eq 1 -and $lines[0] -eq ':4') { return '' }
  $lines | Where-Object { $_ -notlike ':*' } | ForEach-Object {
    $candidate, $help = $_ -split "`t", 2
    if (-not $help) { $help = $candidate }
    [System.Management.Automation.CompletionResult]::new("$flag$candidate", $candidate, 'ParameterValue', $help)
  }
}
"#;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn completions_have_cobras_format() {
        let candidates = [
            Candidate {
                word: "get".into(),
                help: "Reads a key".into(),
            },
            Candidate {
                word: "json".into(),
                help: String::new(),
            },
        ];
        assert_eq!(
            answer(&candidates, Directive::NoFiles, true),
            "get\tReads a key\njson\n:4\n"
        );
        assert_eq!(
            answer(&candidates, Directive::Files, false),
            "get\njson\n:0\n"
        );
    }

    #[test]
    fn every_shell_has_a_completion_script() {
        for shell in SHELLS {
            let script = script("my-tool", shell.as_bytes()).unwrap_or_default();
            assert!(
                script.contains("my-tool") && script.contains("__complete"),
                "{shell}"
            );
            assert!(
                !script.contains("PROGRAM") && !script.contains("FUNCTION"),
                "{shell}"
            );
        }
        assert!(script("my-tool", b"tcsh").is_none());
    }
}
