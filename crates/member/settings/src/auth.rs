//! Settings for authentication tokens, from `--auth-token`.

use ferrite_token::jwt::Jwt;

/// The type of authentication tokens, from `--auth-token`.
pub enum TokenProvider {
    /// No tokens are issued.
    Off,
    /// Random tokens that the members keep in memory.
    Simple,
    /// Signed tokens (JWT), which need no stored state.
    Jwt(Box<Jwt>),
}

impl TokenProvider {
    /// Parses the flag.
    ///
    /// # Errors
    /// Returns etcd's message if the flag is invalid.
    pub fn from_flag(value: &str) -> Result<Self, String> {
        let mut options = value.split(',');
        let kind = options.next().unwrap_or_default();
        if kind == "jwt" {
            let rest = value.split_once(',').map_or("", |(_, rest)| rest);
            let jwt = Jwt::from_options(rest).map_err(|error| {
                let text = error.to_string();
                let why = error.reason().unwrap_or(&text);
                tracing::error!(error = why, "problem loading JWT options");
                text
            })?;
            return Ok(TokenProvider::Jwt(Box::new(jwt)));
        }
        let mut names: Vec<&str> = Vec::new();
        for option in options {
            match option.split_once('=') {
                Some((name, value)) if !value.contains('=') && !names.contains(&name) => {
                    names.push(name);
                }
                _ => return Err("auth: invalid auth options".into()),
            }
        }
        match kind {
            "simple" => Ok(TokenProvider::Simple),
            "" => Ok(TokenProvider::Off),
            _ => Err("auth: invalid auth options".into()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_auth_token_flag_is_parsed_as_in_etcd() {
        assert!(matches!(
            TokenProvider::from_flag("simple"),
            Ok(TokenProvider::Simple)
        ));
        assert!(matches!(
            TokenProvider::from_flag("simple,a=b"),
            Ok(TokenProvider::Simple)
        ));
        assert!(matches!(
            TokenProvider::from_flag(""),
            Ok(TokenProvider::Off)
        ));
        for bad in [
            "other",
            "simple,a",
            "simple,a=b=c",
            "simple,a=b,a=c",
            "jwt",
            "jwt,sign-method=X",
        ] {
            let error = TokenProvider::from_flag(bad).err();
            assert_eq!(
                error.as_deref(),
                Some("auth: invalid auth options"),
                "{bad}"
            );
        }
    }
}
