//! Translates the terms of gofail, which etcd uses, to the syntax of the crate `fail`.

/// Splits `NAME=TERMS;NAME=TERMS`. A semicolon within quotes is part of the terms.
pub fn points(text: &str) -> Result<Vec<(&str, &str)>, String> {
    let mut in_quotes = false;
    let separated = text.split(|c| {
        in_quotes ^= c == '"';
        c == ';' && !in_quotes
    });
    separated
        .map(str::trim)
        .filter(|point| !point.is_empty())
        .map(|point| {
            let (name, terms) = point
                .split_once('=')
                .ok_or_else(|| format!("{point:?} is not NAME=TERMS"))?;
            Ok((name.trim(), terms.trim()))
        })
        .collect()
}

/// Translates `2*sleep("200ms")->return("text")`.
pub fn translate(terms: &str) -> Result<String, String> {
    let translated: Result<Vec<String>, String> = terms.trim().split("->").map(term).collect();
    Ok(translated?.join("->"))
}

fn term(text: &str) -> Result<String, String> {
    let text = text.trim();
    let Some((action, argument)) = text.split_once('(') else {
        return Ok(text.to_owned());
    };
    let argument = argument
        .strip_suffix(')')
        .ok_or_else(|| format!("{text:?} has no closing parenthesis"))?
        .trim();
    let unquoted = argument
        .strip_prefix('"')
        .and_then(|rest| rest.strip_suffix('"'));
    let argument = match unquoted {
        Some(time) if action.ends_with("sleep") => milliseconds(time)?.to_string(),
        Some(text) => text.to_owned(),
        None => argument.to_owned(),
    };
    match argument.is_empty() && action.ends_with("panic") {
        true => Ok(action.to_owned()),
        false => Ok(format!("{action}({argument})")),
    }
}

/// Parses one number with a unit, such as `200ms` or `1.5s`.
fn milliseconds(text: &str) -> Result<u64, String> {
    let invalid = || format!("{text:?} is no duration: write 200ms or 2s");
    let digits = text.trim_end_matches(char::is_alphabetic);
    let number: f64 = digits.parse().map_err(|_| invalid())?;
    let factor = match &text[digits.len()..] {
        "us" => 0.001,
        "ms" => 1.0,
        "s" => 1_000.0,
        "m" => 60_000.0,
        _ => return Err(invalid()),
    };
    let duration = std::time::Duration::try_from_secs_f64(number * factor / 1_000.0);
    let milliseconds = duration.map_err(|_| invalid())?.as_millis();
    u64::try_from(milliseconds).map_err(|_| invalid())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn gofail_terms_are_translated() {
        for (gofail, fail) in [
            ("panic", "panic"),
            ("panic()", "panic"),
            (r#"sleep("200ms")"#, "sleep(200)"),
            ("sleep(200)", "sleep(200)"),
            (
                r#"2*sleep("1.5s")->return("no; space")"#,
                "2*sleep(1500)->return(no; space)",
            ),
            ("50%off", "50%off"),
        ] {
            assert_eq!(translate(gofail).as_deref(), Ok(fail));
        }
        for wrong in [r#"sleep("soon")"#, "sleep(1", r#"sleep("5")"#] {
            assert!(translate(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn a_list_of_points_is_separated_by_semicolons() {
        let points = points(r#"one=panic; two=return("a;b=c");"#);
        assert_eq!(
            points,
            Ok(vec![("one", "panic"), ("two", r#"return("a;b=c")"#)])
        );
        assert!(super::points("one").is_err());
    }
}
