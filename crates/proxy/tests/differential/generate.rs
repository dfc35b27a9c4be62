//! Generates a workload from a seed. Each workload uses only a few features, so that they interact often.

use std::collections::VecDeque;

use crate::statements::{BASIC, BEGIN, BEGIN_ISOLATED, END, Feature, SLEEPS, STARTUP};
use crate::workload::{Action, CLIENTS, Message, Request, Step, Workload};

const STEPS: usize = 45;
const FEATURES_MAX: usize = 4;
const NAMES: [&str; 3] = ["s1", "s2", "s3"];

pub fn generate(seed: u64, enabled: &[&'static Feature]) -> Workload {
    let mut generator = Generator { state: seed, features: Vec::new(), client: 0, bound: Default::default() };
    for _ in 0..=generator.below(FEATURES_MAX) {
        let feature = generator.pick(enabled);
        generator.features.push(feature);
    }
    let user = generator.pick(&["postgres", "postgres", "app"]);
    let mut planned: [VecDeque<Action>; CLIENTS] = Default::default();
    let mut steps = Vec::new();
    for (client, actions) in planned.iter_mut().enumerate() {
        generator.client = client;
        actions.push_back(generator.connect());
    }
    for _ in 0..STEPS {
        let client = generator.below(CLIENTS);
        generator.client = client;
        if planned[client].is_empty() {
            planned[client].extend(generator.actions());
        }
        steps.extend(planned[client].pop_front().map(|action| Step { client, action }));
    }
    // Finally, new clients probe both server connections for leftover session state.
    steps.extend((0..CLIENTS).map(|client| Step { client, action: Action::Connect(Vec::new()) }));
    for client in 0..2 {
        let probes = generator.features.clone().into_iter().flat_map(|feature| feature.probes.first());
        for text in ["BEGIN"].iter().chain(probes) {
            let action = Action::Send(vec![Request::Simple(vec![generator.fill(text)])]);
            steps.push(Step { client, action });
        }
    }
    Workload { user: user.to_string(), steps }
}

struct Generator {
    state: u64,
    features: Vec<&'static Feature>,
    /// The client whose actions are being generated.
    client: usize,
    /// For each client, the statements that it has prepared, with values for their parameters.
    bound: [Vec<(String, Vec<String>)>; CLIENTS],
}

impl Generator {
    /// What a client does next: a transaction, a few statements outside of one, or a new connection.
    fn actions(&mut self) -> Vec<Action> {
        match self.below(12) {
            0 => vec![self.connect()],
            1..=4 => {
                let isolated = self.has("isolation") && !self.one_in(4);
                let begin = if isolated { self.pick(BEGIN_ISOLATED) } else { BEGIN };
                let mut actions = self.send(begin);
                for _ in 0..=self.below(3) {
                    actions.extend(self.work());
                }
                actions.extend(self.send(END));
                self.combine(actions)
            }
            _ => {
                let actions = (0..=self.below(2)).flat_map(|_| self.work()).collect();
                self.combine(actions)
            }
        }
    }

    fn connect(&mut self) -> Action {
        self.bound[self.client].clear();
        let mut parameters: Vec<String> = Vec::new();
        for _ in 0..if self.has("startup") { self.below(4) } else { 0 } {
            let template = self.pick(STARTUP);
            if !parameters.iter().any(|other| other.split('=').next() == template.split('=').next()) {
                parameters.push(self.fill(template));
            }
        }
        Action::Connect(parameters)
    }

    fn work(&mut self) -> Vec<Action> {
        if !self.bound[self.client].is_empty() && self.one_in(5) {
            return self.reuse();
        }
        let feature = self.pick(&self.features.clone());
        match feature.name {
            "copy" if self.one_in(3) => {
                let rows =
                    self.fill("{n}\t1\tcopied\n{|{n}\t2\té\n|bad\n|<<900*1#00\t3\tone of many rows\n>>}");
                return vec![Action::CopyIn { extended: self.one_in(2), rows, fail: self.one_in(5) }];
            }
            "cancel" if self.one_in(5) => return vec![Action::Cancel(self.slow_request())],
            "terminate" if self.one_in(8) => return vec![Action::Terminate(self.slow_request())],
            _ => {}
        }
        let from = self.pick(&[BASIC, feature.probes, feature.probes, feature.templates, feature.templates]);
        let template = self.pick(if from.is_empty() { BASIC } else { from });
        self.send(template)
    }

    fn slow_request(&mut self) -> Request {
        let text = self.pick(SLEEPS);
        if self.one_in(2) { Request::unnamed(text) } else { Request::Simple(vec![text.to_string()]) }
    }

    /// One action for each statement of a template.
    fn send(&mut self, template: &str) -> Vec<Action> {
        self.fill(template)
            .split(" -> ")
            .map(|statement| Action::Send(vec![self.request(statement)]))
            .collect()
    }

    fn request(&mut self, statement: &str) -> Request {
        let mut parts = statement.split(" @ ").map(str::to_string);
        let (text, values): (String, Vec<String>) = (parts.next().unwrap(), parts.collect());
        let named = if self.has("prepared") || self.has("analysis") { 2 } else { 5 };
        let name = if self.one_in(named) { self.pick(&NAMES) } else { "" }.to_string();
        // PostgreSQL can crash when it describes a prepared FETCH whose cursor is gone.
        let simple_only = text.contains("; >>") || text.starts_with("FETCH");
        if name.is_empty() && values.is_empty() && !self.one_in(3) || simple_only {
            return Request::Simple(vec![text]);
        }
        let mut messages = Vec::new();
        let bound = &mut self.bound[self.client];
        let taken = bound.iter().position(|(other, _)| *other == name).map(|at| bound.remove(at)).is_some();
        bound.push((name.clone(), values.clone()));
        if taken && !name.is_empty() && !self.one_in(12) {
            messages.push(Message::CloseStatement(name.clone()));
        }
        messages.push(Message::Parse { name: name.clone(), text });
        if self.one_in(4) {
            messages.push(Message::DescribeStatement(name.clone()));
        }
        if self.one_in(8) {
            messages.push(Message::Flush);
        }
        if name.is_empty() || !self.one_in(6) {
            messages.extend(self.execute("", name, values, 0));
        }
        Request::Extended(messages)
    }

    fn execute(&mut self, portal: &str, name: String, values: Vec<String>, rows: u32) -> Vec<Message> {
        let portal = portal.to_string();
        let mut messages =
            vec![Message::Bind { portal: portal.clone(), name, values, binary: self.one_in(8) }];
        if !self.one_in(3) {
            messages.push(Message::DescribePortal(portal.clone()));
        }
        messages.push(Message::Execute { portal, rows });
        messages
    }

    /// Uses a statement that was prepared earlier.
    fn reuse(&mut self) -> Vec<Action> {
        let at = self.below(self.bound[self.client].len());
        let (name, values) = self.bound[self.client][at].clone();
        let requests = match self.below(10) {
            0 => vec![vec![Message::DescribeStatement(name)]],
            1 => vec![vec![Message::CloseStatement(name)]],
            2 => vec![
                self.execute("p", name, values, 1),
                vec![Message::Execute { portal: "p".into(), rows: 0 }, Message::ClosePortal("p".into())],
            ],
            _ => vec![self.execute("", name, values, 0)],
        };
        requests.into_iter().map(|messages| Action::Send(vec![Request::Extended(messages)])).collect()
    }

    /// Joins some adjacent actions into multi-statement queries, longer requests and pipelines.
    fn combine(&mut self, actions: Vec<Action>) -> Vec<Action> {
        let odds = if self.has("pipelines") { 2 } else { 8 };
        let mut combined: Vec<Action> = Vec::new();
        for action in actions {
            match (combined.last_mut(), action) {
                (Some(Action::Send(before)), Action::Send(mut next)) if self.one_in(odds) => {
                    match (before.last_mut().unwrap(), next.remove(0)) {
                        (Request::Simple(first), Request::Simple(second)) if !self.one_in(3) => {
                            first.extend(second);
                        }
                        (Request::Extended(first), Request::Extended(second))
                            if !second.contains(&Message::Flush) && self.one_in(2) =>
                        {
                            first.extend(second);
                        }
                        (_, request) => before.push(request),
                    }
                }
                (_, action) => combined.push(action),
            }
        }
        combined
    }

    /// Resolves the choices of a template, innermost first.
    fn fill(&mut self, template: &str) -> String {
        let mut text = template.to_string();
        while let Some(end) = text.find('}') {
            let start = text[..end].rfind('{').unwrap();
            let chosen = match &text[start + 1..end] {
                "n" => self.below(100).to_string(),
                "me" => (self.client + 1).to_string(),
                choices => self.pick(&choices.split('|').collect::<Vec<_>>()).to_string(),
            };
            text.replace_range(start..=end, &chosen);
        }
        text
    }

    fn has(&self, name: &str) -> bool {
        self.features.iter().any(|feature| feature.name == name)
    }

    fn pick<T: Copy>(&mut self, from: &[T]) -> T {
        from[self.below(from.len())]
    }

    fn one_in(&mut self, odds: usize) -> bool {
        self.below(odds) == 0
    }

    /// The next number of the SplitMix64 sequence, reduced to `0..limit`.
    fn below(&mut self, limit: usize) -> usize {
        self.state = self.state.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.state ^ (self.state >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        usize::try_from((mixed ^ (mixed >> 31)) >> 32).unwrap() % limit
    }
}
