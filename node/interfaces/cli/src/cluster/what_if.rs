//! `cluster what-if`: the effects of supposed faults, or the single points of failure.

use crate::cluster::args::WhatIf;
use crate::{CommandOutput, Error, table};
use api_types::Call;
use api_types::operations::{PredictFaults, ShowRisks};
use api_types::what_if::{Risk, RisksAnswer, WhatIfAnswer, WhatIfRequest};
use client::remote::Remote;
use serde_json::json;

/// Width of paragraphs, characters.
const WIDTH: usize = 100;

/// The text of an answer, and the names in it that make the check fail.
struct Verdict {
    text: String,
    unaccepted: Vec<String>,
}

pub(super) async fn run(options: WhatIf, remote: &Remote) -> Result<CommandOutput, Error> {
    let WhatIf {
        down,
        drain,
        lose_disk,
        accept,
    } = options;
    let request = WhatIfRequest {
        down,
        drain,
        lose_disk,
    };
    let (verdict, mut json) = if request == WhatIfRequest::default() {
        let (answer, json) = remote.call(Call::<ShowRisks>::new()).await?;
        (of_risks(&answer, &accept), json)
    } else {
        let (answer, json) = remote
            .call(Call::<PredictFaults>::new().body(&request))
            .await?;
        (of_faults(&answer, &accept), json)
    };
    json["unaccepted"] = json!(verdict.unaccepted);
    Ok(CommandOutput::of_check(
        json,
        verdict.text,
        verdict.unaccepted.is_empty(),
    ))
}

fn of_risks(answer: &RisksAnswer, accept: &[String]) -> Verdict {
    let is_accepted = |risk: &&Risk| {
        accept.contains(&risk.name)
            || !risk.causes.is_empty() && risk.causes.iter().all(|cause| accept.contains(cause))
    };
    let (accepted, open): (Vec<&Risk>, Vec<&Risk>) = answer.risks.iter().partition(is_accepted);
    let mut text = format!("Tried the loss of each machine ({})", answer.machines.len());
    if !answer.zones.is_empty() {
        text += &format!(" and each zone ({})", answer.zones.len());
    }
    text += ".\n";
    for stack in answer
        .stacks
        .iter()
        .filter(|stack| !stack.fatal_machines.is_empty())
    {
        let (name, fatal) = (&stack.name, &stack.fatal_machines);
        let line = format!(
            "Stack {name} cannot fail over from {} of them: {}.",
            fatal.len(),
            fatal.join(", ")
        );
        text += &paragraph("", &line);
    }
    text += "\n";
    for risk in &open {
        text += &format!(
            "{}\n{}{}",
            risk.name,
            paragraph("  ", &risk.effect),
            paragraph("  ", &risk.advice)
        );
        text.extend(
            risk.commands
                .iter()
                .map(|command| format!("    {command}\n")),
        );
        text += "\n";
    }
    text += &notes(&answer.notes, accept, |name| {
        answer
            .risks
            .iter()
            .any(|risk| risk.name == *name || risk.causes.contains(name))
    });
    text += &accepted_line(&Vec::from_iter(accepted.iter().map(|risk| &risk.name)));
    for risk in accepted.iter().filter(|risk| risk.causes.is_empty()) {
        text += &format!("Warning: {} is down now.\n", risk.name);
    }
    text += &match open.len() {
        0 if accepted.is_empty() => "No single point of failure.\n".to_owned(),
        0 => "No other single point of failure.\n".to_owned(),
        1 => "1 single point of failure.\n".to_owned(),
        count => format!("{count} single points of failure.\n"),
    };
    if let Some(risk) = open
        .iter()
        .find(|risk| risk.commands.is_empty() && !risk.causes.is_empty())
    {
        text += &format!(
            "To accept a known risk, add for example: --accept {}\n",
            risk.name
        );
    }
    let unaccepted = open.iter().map(|risk| risk.name.clone()).collect();
    Verdict { text, unaccepted }
}

fn of_faults(answer: &WhatIfAnswer, accept: &[String]) -> Verdict {
    let mut rows = vec![("managers".to_owned(), &answer.managers.summary)];
    for ip in &answer.floating_ips {
        rows.push((format!("floating-ip/{}", ip.address), &ip.summary));
    }
    rows.extend(
        answer
            .services
            .iter()
            .map(|service| (format!("service/{}", service.name), &service.summary)),
    );
    rows.extend(
        answer
            .topics
            .iter()
            .map(|topic| (format!("topic/{}", topic.name), &topic.summary)),
    );
    rows.extend(
        answer
            .volumes
            .iter()
            .map(|volume| (format!("volume/{}", volume.name), &volume.summary)),
    );
    let width = rows.iter().map(|(name, _)| name.len()).max().unwrap_or(0);
    let mut text = format!("If {}:\n\n", answer.faults);
    for (name, summary) in rows {
        let mark = if answer.outages.contains(&name) {
            '!'
        } else {
            ' '
        };
        text += &paragraph(&format!("{mark} {name:width$}  "), summary);
    }
    text += "\n";
    if !answer.tasks.is_empty() {
        let rows = answer.tasks.iter().map(|task| {
            let nowhere = || format!("- ({})", task.reason.as_deref().unwrap_or_default());
            vec![
                format!("{}.{}", task.service, task.slot),
                task.from.clone(),
                task.to.clone().unwrap_or_else(nowhere),
            ]
        });
        text += &(table::table(&["task", "from", "to"], rows) + "\n");
    }
    text += &notes(&answer.notes, accept, |name| answer.outages.contains(name));
    // To accept the outage of a service is to accept what follows from it.
    let implied = Vec::from_iter(answer.services.iter().filter_map(|service| {
        let cause = format!("service/{}", service.cause.as_ref()?);
        accept
            .contains(&cause)
            .then(|| format!("service/{}", service.name))
    }));
    let (accepted, open): (Vec<&String>, Vec<&String>) = answer
        .outages
        .iter()
        .partition(|name| accept.contains(name) || implied.contains(name));
    text += &accepted_line(&accepted);
    text += &match (open.is_empty(), accepted.is_empty()) {
        (true, true) => "No outage.\n".to_owned(),
        (true, false) => "No other outage.\n".to_owned(),
        (false, _) => paragraph("Down or lost: ", &table::list(&open)),
    };
    let unaccepted = open.into_iter().cloned().collect();
    Verdict { text, unaccepted }
}

fn accepted_line(names: &[&String]) -> String {
    if names.is_empty() {
        String::new()
    } else {
        paragraph("Accepted: ", &table::list(names))
    }
}

/// The notes of an answer, and one for each `--accept` that is not in it.
fn notes(notes: &[String], accept: &[String], is_found: impl Fn(&String) -> bool) -> String {
    let unused = accept
        .iter()
        .filter(|name| !is_found(name))
        .map(|name| format!("--accept {name} matches nothing in this report."));
    let text = String::from_iter(
        notes
            .iter()
            .cloned()
            .chain(unused)
            .map(|note| paragraph("Note: ", &note)),
    );
    if text.is_empty() { text } else { text + "\n" }
}

/// `text` after `head`, in lines that begin below each other. What is in backticks stays together.
fn paragraph(head: &str, text: &str) -> String {
    let (mut lines, mut column, mut is_code) = (head.to_owned(), head.len(), false);
    let words = text.split(|letter| {
        is_code ^= letter == '`';
        letter == ' ' && !is_code
    });
    for (at, word) in words.enumerate() {
        if at > 0 && column + word.len() > WIDTH {
            column = head.len();
            lines += &format!("\n{:column$}", "");
        } else if at > 0 {
            lines.push(' ');
        }
        lines += word;
        column += word.len() + 1;
    }
    lines + "\n"
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn risk_is_accepted_by_its_name_or_by_all_its_causes() {
        let strings = |text: &str| Vec::from_iter(text.split_whitespace().map(str::to_owned));
        let risks = [
            ("managers", "zone=a"),
            ("service/db", "m1 zone=a"),
            ("service/out", ""),
        ];
        let risks = risks.map(|(name, causes)| Risk {
            name: name.to_owned(),
            causes: strings(causes),
            ..Risk::default()
        });
        let answer = RisksAnswer {
            risks: risks.into(),
            ..RisksAnswer::default()
        };
        let verdict = |accept| of_risks(&answer, &strings(accept));
        assert_eq!(verdict("zone=a").unaccepted, ["service/db", "service/out"]);
        assert_eq!(
            verdict("service/db").unaccepted,
            ["managers", "service/out"]
        );
        assert!(verdict("db").text.contains("--accept db matches nothing"));
    }
}
