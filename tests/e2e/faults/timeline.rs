//! Formats histories and schedules for people. Repeated observations are omitted.

use std::time::{Duration, SystemTime};

use super::features::record::FeatureSample;
use super::history::{History, Key, Observation};
use super::lifecycle::record::Sample;
use super::schedule::Schedule;

/// Each line starts with the UTC time, as in the nodes' logs, and the seconds since `started_at`.
pub(super) fn render(history: &History, started_at: SystemTime) -> String {
    let mut lines = history.notes.clone();
    for injection in history.current_faults() {
        let (node, fault) = (injection.node, injection.fault);
        lines.push((injection.span.start, format!("n{node} FAULT {fault:?} starts")));
        lines.push((injection.span.end, format!("n{node} FAULT {fault:?} ends")));
    }
    let mut add_changes = |mut samples: Vec<(f64, String)>| {
        samples.dedup_by(|next, previous| next.1 == previous.1);
        lines.extend(samples);
    };
    for node in 0..history.size {
        let samples = history.observations_of(node).map(|seen| (seen.span.start, describe(seen)));
        add_changes(samples.collect());
        let samples = history.feature_samples.iter().filter(|sample| sample.node == node);
        add_changes(samples.map(|sample| (sample.at, describe_features(sample))).collect());
        let samples = history.lifecycle.samples_of(node);
        add_changes(samples.map(|sample| (sample.span.start, describe_view(sample))).collect());
    }
    let probes = history.probes.iter();
    add_changes(
        probes.map(|(span, ok)| (span.start, format!("floating IP served={ok}"))).collect(),
    );
    for stall in &history.stalls {
        lines.push((stall.start, format!("the host stalls until {:.2}", stall.end)));
    }
    if let Some(healed) = history.healed {
        lines.push((healed, "all faults and commands have ended".into()));
        for key in history.keys() {
            let counts: Vec<_> =
                (0..history.size).map(|n| admitted(history, key, n, healed)).collect();
            lines.push((healed, format!("{key:?} key so far admitted by each node: {counts:?}")));
        }
    }
    lines.extend(history.recovered.map(|(at, _)| (at, "the cluster has recovered".into())));
    for seen in (0..history.size).filter_map(|node| history.observations_of(node).next_back()) {
        lines.push((seen.span.end, format!("n{} {:?}", seen.node, seen.resources)));
    }
    lines.sort_by(|a, b| a.0.total_cmp(&b.0));
    let format = |(at, text): (f64, String)| {
        let time = humantime::format_rfc3339_millis(started_at + Duration::from_secs_f64(at));
        format!("{} {at:7.2} {text}", &time.to_string()[11..23])
    };
    lines.into_iter().map(format).collect::<Vec<_>>().join("\n")
}

pub(super) fn render_schedule(schedule: &Schedule) -> String {
    let Schedule { seed, size, has_gossip_network, rounds, .. } = schedule;
    let mut text = format!("seed {seed}, {size} nodes, gossip network: {has_gossip_network}");
    for (index, round) in rounds.iter().enumerate() {
        text += &format!("\nround {}", index + 1);
        if let Some((node, fault)) = round.lasting {
            text += &format!(", with {fault:?} on n{node} throughout");
        }
        for step in &round.steps {
            text += &format!("\n{:7.2} n{} {:?}", step.at.as_secs_f64(), step.node, step.action);
        }
    }
    text
}

fn admitted(history: &History, key: Key, node: usize, until: f64) -> usize {
    let requests = history.requests.iter().filter(|request| request.at < until);
    requests.filter(|r| (r.key, r.node, r.is_admitted) == (key, node, Some(true))).count()
}

fn describe_features(sample: &FeatureSample) -> String {
    let FeatureSample { node, registered_port, status, port, http3_status, .. } = sample;
    format!(
        "n{node} upstream={status:?} port={port:?} consul={registered_port} h3={http3_status:?}"
    )
}

fn describe_view(sample: &Sample) -> String {
    let Sample { node, members, voters, keys, has_floating_ip, has_override, active_port, .. } =
        sample;
    let [members, voters, keys] = [members, voters, keys].map(|names| names.join(","));
    format!(
        "n{node} members={members} voters={voters} keys={keys} ip={has_floating_ip} \
         override={has_override} active={active_port:?}"
    )
}

fn describe(seen: &Observation) -> String {
    let Observation { node, is_ready, state, detail, .. } = seen;
    if detail.is_empty() {
        return format!("n{node} does not respond");
    }
    let (bans, backend) = (state.bans.map(u128::count_ones), seen.backend_status.map(u32::from));
    let [jwt, flow] = [seen.valid_token_status, seen.flow_port].map(|value| value.map(u32::from));
    let [rules, weight, page, bans, backend, jwt, flow] =
        [state.rules, state.weight, state.page, bans, backend, jwt, flow]
            .map(|value| value.map_or("-".into(), |value| value.to_string()));
    let tls = seen.certificates_left.is_some();
    format!(
        "n{node} ready={is_ready} rules={rules} weight={weight} page={page} bans={bans} \
         backend={backend} jwt={jwt} flow={flow} tls={tls} {detail}"
    )
}
