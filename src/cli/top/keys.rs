//! What keys do: those of `htop`, and a letter for each order.

use ratatui::crossterm::event::{KeyCode, KeyEvent, KeyModifiers};
use crate::admin::overview::{BackendRow, RuleRow};

use super::actions::{Order, Question};
use super::rows::{Sort, Subject};
use super::state::{Mode, State};
use super::view::View;

/// What a key asks for beyond the screen.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Wish {
    Quit,
    Suspend,
    /// Something else has written to the terminal.
    Redraw,
    Order(Order),
}

pub(super) const HELP: &str = "\
1-8 Tab ← →    switch view
↑ ↓ PgUp PgDn  select a row (also Home, End)
Enter          show row details
/ F4           filter (Esc clears)
> < F6         change the sort column
I              reverse the sort order
Space          pause or resume
d F9           drain the backend
u              undrain or unban
w F7 F8        change the weight
b              ban a client
R              reload the configuration
Ctrl-Z         suspend (`fg` resumes)
q F10          quit

!! critical    ! warning";

/// The keys that the last line names, in the order in which they give way to a narrow terminal.
pub(super) fn hints(view: View) -> Vec<(&'static str, &'static str)> {
    let mut hints = vec![("F1", "Help"), ("F10", "Quit"), ("F4", "Filter")];
    match view {
        View::Backends => hints.extend([("d", "Drain"), ("u", "Undrain"), ("w", "Weight")]),
        View::Clients => hints.push(("b", "Ban")),
        View::Bans => hints.extend([("b", "Ban"), ("u", "Unban")]),
        _ => {}
    }
    hints.extend([("F6", "Sort"), ("Enter", "Details"), ("R", "Reload")]);
    hints
}

/// What `key` asks for that the screen cannot do itself.
pub(super) fn press(state: &mut State, key: KeyEvent) -> Option<Wish> {
    if key.modifiers.contains(KeyModifiers::CONTROL) {
        return match key.code {
            KeyCode::Char('c') => Some(Wish::Quit),
            KeyCode::Char('z') => Some(Wish::Suspend),
            KeyCode::Char('l') => Some(Wish::Redraw),
            _ => None,
        };
    }
    match std::mem::replace(&mut state.mode, Mode::Browse) {
        Mode::Ask(question) => answer(state, question, key.code),
        Mode::Filter => {
            write_filter(state, key.code);
            None
        }
        Mode::Browse => command(state, key.code),
        Mode::Help | Mode::Details | Mode::Said(_) => None,
    }
}

fn answer(state: &mut State, mut question: Question, key: KeyCode) -> Option<Wish> {
    let order = match (&mut question.typed, key) {
        (None, KeyCode::Char('y' | 'Y')) => Some(question.order),
        (None, KeyCode::Char('c')) => match question.order {
            Order::Drain { backend, force, .. } => Some(Order::Drain { backend, cut: true, force }),
            _ => None,
        },
        (Some(_), KeyCode::Enter) => question.filled(),
        (Some(typed), KeyCode::Char(c)) => {
            typed.push(c);
            state.mode = Mode::Ask(question);
            return None;
        }
        (Some(typed), KeyCode::Backspace) => {
            typed.pop();
            state.mode = Mode::Ask(question);
            return None;
        }
        (Some(_), key) if key != KeyCode::Esc => {
            state.mode = Mode::Ask(question);
            return None;
        }
        _ => None,
    };
    state.message = if order.is_some() { "…" } else { "nothing was changed" }.to_owned();
    order.map(Wish::Order)
}

fn write_filter(state: &mut State, key: KeyCode) {
    match key {
        KeyCode::Enter => return,
        KeyCode::Esc => state.filter.clear(),
        KeyCode::Backspace => drop(state.filter.pop()),
        KeyCode::Char(c) => state.filter.push(c),
        _ => {}
    }
    if key != KeyCode::Esc {
        state.mode = Mode::Filter;
    }
    state.arrange();
}

fn command(state: &mut State, key: KeyCode) -> Option<Wish> {
    state.message.clear();
    match key {
        KeyCode::Char('q') | KeyCode::F(10) => return Some(Wish::Quit),
        KeyCode::Char('h' | '?') | KeyCode::F(1) => state.mode = Mode::Help,
        KeyCode::Char('/' | '\\') | KeyCode::F(3 | 4) => state.mode = Mode::Filter,
        KeyCode::Enter if state.row().is_some() => state.mode = Mode::Details,
        KeyCode::Char(' ') => {
            state.paused = !state.paused;
            state.arrange();
        }
        KeyCode::Esc => {
            state.filter.clear();
            state.arrange();
        }
        KeyCode::Tab | KeyCode::Right => state.show(state.view.beside(1)),
        KeyCode::BackTab | KeyCode::Left => state.show(state.view.beside(-1)),
        KeyCode::Char(digit @ '1'..='8') => state.show(View::ALL[digit as usize - '1' as usize]),
        KeyCode::Char('>') | KeyCode::F(6) => sort_beside(state, 1),
        KeyCode::Char('<') => sort_beside(state, -1),
        KeyCode::Char('I') => {
            let sort = state.sort().unwrap_or(Sort { column: 0, reversed: false });
            state.sort_by(Some(Sort { reversed: !sort.reversed, ..sort }));
        }
        KeyCode::Down | KeyCode::Char('j') => state.select(state.selected + 1),
        KeyCode::Up | KeyCode::Char('k') => state.select(state.selected.saturating_sub(1)),
        KeyCode::PageDown => state.select(state.selected + state.page),
        KeyCode::PageUp => state.select(state.selected.saturating_sub(state.page)),
        KeyCode::Home | KeyCode::Char('g') => state.select(0),
        KeyCode::End | KeyCode::Char('G') => state.select(usize::MAX),
        KeyCode::F(9) => ask(state, 'd'),
        KeyCode::F(7) => ask(state, '-'),
        KeyCode::F(8) => ask(state, '+'),
        KeyCode::Char(c @ ('d' | 'u' | 'w' | 'b' | 'R')) => ask(state, c),
        _ => {}
    }
    None
}

/// The order of the view itself stands before the first column and behind the last.
fn sort_beside(state: &mut State, steps: isize) {
    let columns = state.table.head.len() as isize;
    let at = state.sort().map_or(0, |sort| sort.column as isize + 1) + steps;
    let column = at.rem_euclid(columns + 1) as usize;
    state.sort_by(column.checked_sub(1).map(|column| Sort { column, reversed: false }));
}

/// Asks whether to do with the selected row what the key stands for.
fn ask(state: &mut State, key: char) {
    if let Some(why) = &state.overview.read_only {
        state.mode = Mode::Said(why.clone());
        return;
    }
    let subject = state.row().map(|row| row.subject.clone()).unwrap_or_default();
    let question = match (key, subject) {
        ('R', _) => Question::yes_or_no(
            format!(
                "Reload the configuration on {}? An invalid file changes nothing.",
                state.overview.node
            ),
            Order::Reload,
        ),
        ('b', Subject::Client(client)) => Question::ban(Some(&client)),
        ('b', _) => Question::ban(None),
        ('u', Subject::Ban(client)) => {
            Question::yes_or_no(format!("Unban {client}?"), Order::Unban { client })
        }
        ('d', Subject::Backend { address, .. }) => Question::yes_or_no(
            format!(
                "Drain {address} on every node, in {}? Open connections are not closed.",
                places(&state.overview.backends, &address)
            ),
            Order::Drain { backend: address, cut: false, force: false },
        ),
        ('u', Subject::Backend { address, .. }) => Question::yes_or_no(
            format!(
                "Undrain {address} on every node, in {}?",
                places(&state.overview.backends, &address)
            ),
            Order::Undrain { backend: address },
        ),
        ('w' | '-' | '+', Subject::Backend { rule, name, weight, .. }) => {
            let weight = match key {
                '-' => weight.saturating_sub(1),
                '+' => weight.saturating_add(1),
                _ => weight,
            };
            Question::weight(rule_and_route(&state.overview.rules, &rule), &name, weight)
        }
        _ => {
            state.message = "select a backend or a ban first".to_owned();
            return;
        }
    };
    state.mode = Mode::Ask(question);
}

/// `web/api` is the route `api` of `web`, unless a rule has that name itself.
fn rule_and_route<'a>(rules: &[RuleRow], name: &'a str) -> (&'a str, &'a str) {
    match name.rsplit_once('/') {
        Some(parts) if rules.iter().all(|row| row.rule != name) => parts,
        _ => (name, ""),
    }
}

/// The rules and routes that send to `address`, by whichever name: a drain is for all of them.
fn places(backends: &[BackendRow], address: &str) -> String {
    const MOST: usize = 5;
    let is_it = |of: &&BackendRow| of.address == address || of.name == address;
    let mut rules: Vec<&str> = backends.iter().filter(is_it).map(|of| &*of.rule).collect();
    // One with several addresses has a row for each.
    rules.dedup();
    match &rules[..] {
        [] => "no rule".to_owned(),
        [first @ .., last] if (1..MOST).contains(&first.len()) => {
            format!("{} and {last}", first.join(", "))
        }
        [one] => (*one).to_owned(),
        all => format!("{} rules and routes: {}, …", all.len(), all[..MOST - 1].join(", ")),
    }
}

#[cfg(test)]
mod tests {
    use crate::admin::client::ClientError;
    use crate::admin::overview::Overview;

    use super::*;

    fn backend(address: &str, state: &str) -> BackendRow {
        BackendRow {
            rule: "web".into(),
            address: address.into(),
            name: address.into(),
            state: state.into(),
            weight: 3,
            ..BackendRow::default()
        }
    }

    fn state() -> State {
        let backends = vec![backend("10.0.0.10:80", "up"), backend("10.0.0.8:80", "up")];
        let mut state = State::new(Overview { backends, ..Overview::default() });
        keys(&mut state, "2");
        state
    }

    fn keys(state: &mut State, keys: &str) -> Option<Wish> {
        keys.chars().filter_map(|key| press(state, KeyCode::Char(key).into())).last()
    }

    fn drain(cut: bool, force: bool) -> Order {
        Order::Drain { backend: "10.0.0.10:80".into(), cut, force }
    }

    #[test]
    fn a_backend_is_drained_after_a_yes_and_the_last_one_after_two() {
        let mut state = state();
        assert_eq!(keys(&mut state, "jdn"), None);
        assert_eq!(state.message, "nothing was changed");
        assert_eq!(keys(&mut state, "dc"), Some(Wish::Order(drain(true, false))));
        assert_eq!(keys(&mut state, "dy"), Some(Wish::Order(drain(false, false))));
        let target = "localhost:1".parse().unwrap();
        let refused = ClientError::LastUsable(target, vec!["web".into()]);
        state.done(Err(refused), drain(false, false));
        assert_eq!(keys(&mut state, "y"), Some(Wish::Order(drain(false, true))));
    }

    #[test]
    fn a_yes_is_for_the_backend_that_was_asked_about_wherever_its_row_has_gone() {
        let mut state = state();
        keys(&mut state, "d");
        let backends = vec![backend("10.0.0.99:80", "down"), backend("10.0.0.8:80", "up")];
        state.take(Ok(Box::new(Overview { backends, ..Overview::default() })));
        let asked = Order::Drain { backend: "10.0.0.8:80".into(), cut: false, force: false };
        assert_eq!(keys(&mut state, "y"), Some(Wish::Order(asked)));
    }

    #[test]
    fn a_drain_names_all_rules_that_lose_the_backend() {
        let of = |rule: &str| BackendRow { rule: rule.into(), ..backend("10.0.0.10:80", "up") };
        let other = BackendRow { rule: "none".into(), ..backend("10.0.0.8:80", "up") };
        let mut all = vec![of("web"), of("web"), other];
        let said = |all: &[BackendRow]| places(all, "10.0.0.10:80");
        assert_eq!(said(&all), "web");
        let by_name = BackendRow { name: "app:80".into(), ..of("api") };
        all.extend([by_name, of("site")]);
        assert_eq!(said(&all), "web, api and site");
        all.extend(["a", "b", "c"].map(of));
        assert_eq!(said(&all), "6 rules and routes: web, api, site, a, …");

        let mut state = state();
        keys(&mut state, "d");
        let Mode::Ask(question) = &state.mode else { panic!("{:?}", state.mode) };
        assert!(question.text.contains("on every node, in web? Open"), "{}", question.text);
    }

    #[test]
    fn what_the_node_has_refused_is_shown_and_it_is_no_longer_at_it() {
        let mut state = state();
        keys(&mut state, "Ry");
        assert_eq!(state.message, "…");
        let target = "localhost:1".parse().unwrap();
        state.done(Err(ClientError::Refused(target, "no file".into())), Order::Reload);
        assert!(
            state.message.is_empty()
                && matches!(&state.mode, Mode::Said(why) if why.contains("no file"))
        );
    }

    #[test]
    fn a_weight_is_typed_and_no_letter_of_it_is_a_command() {
        let mut state = state();
        press(&mut state, KeyCode::F(8).into());
        press(&mut state, KeyCode::Backspace.into());
        assert_eq!(keys(&mut state, "1q"), None);
        press(&mut state, KeyCode::Backspace.into());
        let (rule, route, backend) = ("web".to_owned(), String::new(), "10.0.0.8:80".to_owned());
        let order = Order::Weigh { rule, route, backend, weight: "1".into(), force: false };
        assert_eq!(press(&mut state, KeyCode::Enter.into()), Some(Wish::Order(order)));
    }

    #[test]
    fn the_weight_of_a_rule_leaves_its_routes_alone() {
        let mut state = state();
        keys(&mut state, "w");
        let Some(Wish::Order(order)) = press(&mut state, KeyCode::Enter.into()) else {
            panic!("{:?}", state.mode)
        };
        let (_, body) = order.command().unwrap();
        assert_eq!((body["rule"].as_str(), body["route"].as_str()), (Some("web"), Some("")));
        let rules = [RuleRow { rule: "a/b".into(), ..RuleRow::default() }];
        let parts = ["web", "web/api#2", "a/b", "a/b/c"].map(|name| rule_and_route(&rules, name));
        assert_eq!(parts, [("web", ""), ("web", "api#2"), ("a/b", ""), ("a/b", "c")]);
    }

    #[test]
    fn a_filter_takes_all_letters_and_the_selection_stays_within() {
        let mut state = state();
        keys(&mut state, "G/.8:");
        assert_eq!((state.table.rows.len(), state.selected), (1, 0));
        press(&mut state, KeyCode::Enter.into());
        assert_eq!(keys(&mut state, "q"), Some(Wish::Quit));
        press(&mut state, KeyCode::Esc.into());
        assert_eq!(state.table.rows.len(), 2);
    }

    #[test]
    fn the_selection_stays_with_its_row_when_others_go_wrong() {
        let mut state = state();
        keys(&mut state, "j");
        let backends = vec![
            backend("10.0.0.10:80", "up"),
            backend("10.0.0.8:80", "up"),
            backend("10.0.0.99:80", "down"),
        ];
        state.take(Ok(Box::new(Overview { backends, ..Overview::default() })));
        assert_eq!((state.selected, &*state.row().unwrap().cells[1].text), (2, "10.0.0.10:80"));
    }

    #[test]
    fn columns_are_sorted_by_in_turn() {
        let mut state = state();
        let first = |state: &State| state.table.rows[0].cells[1].text.clone();
        assert_eq!(first(&state), "10.0.0.8:80");
        keys(&mut state, ">>I");
        assert_eq!(first(&state), "10.0.0.10:80");
        keys(&mut state, "<<");
        assert_eq!((state.sort(), &*first(&state)), (None, "10.0.0.8:80"));
        keys(&mut state, "<");
        assert_eq!(state.sort().map(|sort| sort.column), Some(state.table.head.len() - 1));
    }

    #[test]
    fn where_the_listener_only_reads_nothing_is_asked() {
        let mut state = state();
        state.overview.read_only = Some("set admin.tls".into());
        assert_eq!(keys(&mut state, "d"), None);
        assert_eq!(state.mode, Mode::Said("set admin.tls".into()));
        assert_eq!(keys(&mut state, "y"), None);
    }
}
