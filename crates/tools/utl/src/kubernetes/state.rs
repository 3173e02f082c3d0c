//! The config map with the record and the status of the controller.

use std::time::Duration;

use ferrite_backup::Moment;
use ferrite_controller::Record;
use http::Method;
use serde_json::{Value, json};

use super::api::{CONFIG_MAPS, text};
use super::error::Result;
use super::release::{Release, owner_references};

/// A status that stays the same gets a new time at this interval.
const RENEWAL: Duration = Duration::from_secs(60);
/// The last line of a status has its time between these texts.
const TIME_LINE: [&str; 2] = [
    "checked at ",
    "; a running controller renews this time every minute\n",
];
/// By labels and annotations with these prefixes, a tool would take an object for its own, and delete it.
const TOOL_PREFIXES: [&str; 6] = [
    "applyset.kubernetes.io/",
    "argocd.argoproj.io/",
    "config.k8s.io/",
    "kapp.k14s.io/",
    "kubectl.kubernetes.io/",
    "meta.helm.sh/",
];

/// The config map as it was read.
#[derive(Default)]
pub struct State {
    pub record: Option<Record>,
    object: Value,
}

impl State {
    /// The lines of the status without the last one, and the age that it states.
    fn status(&self) -> Option<(&str, Duration)> {
        let (lines, time) = text(&self.object["data"]["status"])
            .strip_suffix(TIME_LINE[1])?
            .rsplit_once(TIME_LINE[0])?;
        let now = Moment::now();
        let age = now.0.abs_diff(Moment::parse(time, now, |_| 0).ok()?.0);
        Some((lines.trim_end(), Duration::from_millis(age)))
    }

    /// Whether a controller that has last written these lines would replace the current status of another one.
    pub fn has_other_author(&self, own: &[String]) -> bool {
        self.status()
            .is_none_or(|(lines, age)| lines != own.join("\n").trim_end() && age < RENEWAL * 2)
    }
}

/// The labels or annotations of a rendered object, for one that the controller creates.
fn inherited(map: &Value) -> Value {
    let mut map = map.as_object().cloned().unwrap_or_default();
    map.retain(|key, _| !TOOL_PREFIXES.iter().any(|it| key.starts_with(it)));
    map.into()
}

impl Release {
    pub async fn state(&self) -> Result<State> {
        let Some(object) = self
            .api
            .get(CONFIG_MAPS, &format!("{}-state", self.name))
            .await?
        else {
            return Ok(State::default());
        };
        Ok(State {
            record: Some(serde_json::from_str(text(&object["data"]["record"]))?),
            object,
        })
    }

    /// Replaces the state, unless it has changed since `old` was read.
    pub async fn store(&self, old: &State, record: &Record, status: &[String]) -> Result<()> {
        let (name, lines) = (format!("{}-state", self.name), status.join("\n"));
        let has_record = old.record.as_ref() == Some(record);
        let has_status = old
            .status()
            .is_some_and(|(stored, age)| stored == lines.trim_end() && age < RENEWAL);
        // `helm uninstall --cascade=orphan` leaves a record without an owner.
        let lacks_owner = old.object["metadata"]["ownerReferences"].is_null();
        if has_record && has_status && !lacks_owner {
            return Ok(());
        }
        let anchor = self.anchor().await?;
        let mut object = json!({
            "metadata": {
                "name": name,
                "labels": inherited(&anchor["metadata"]["labels"]),
                "annotations": inherited(&anchor["metadata"]["annotations"]),
                "resourceVersion": old.object["metadata"]["resourceVersion"],
            },
            "data": {"status": format!("{lines}\n{}", TIME_LINE.join(&Moment::now().to_string()))},
        });
        if lacks_owner {
            object["metadata"]["ownerReferences"] = owner_references(&anchor);
        }
        // An idle controller must not drop the fields of a later version.
        if !has_record {
            object["data"]["record"] = serde_json::to_string(record)?.into();
        }
        let (method, suffix) = match old.record {
            None => (Method::POST, String::new()),
            Some(_) => (Method::PATCH, format!("/{name}")),
        };
        self.api
            .send(method, CONFIG_MAPS, &suffix, &object)
            .await
            .map(drop)
    }
}
