//! The interactive mode of `dohle lab`: a full-screen view in which single keys inject faults.
//!
//! ```text
//!   keys ──────────────┐                       ┌──► view, drawn on its own thread
//!                      ├──► Session ──► LabState
//!   POST /lab/action ──┘       ▲               └──► GET /lab/state
//!                           Observer ◄── clients, admin API, logs
//! ```
//!
//! Drawing has its own thread, so that a slow terminal does not add to the latency that the clients measure.

use std::io;
use std::time::Duration;

use ratatui::Terminal;
use ratatui::backend::TermionBackend;
use ratatui::termion::event::Key;
use tokio::sync::{mpsc, watch};
use tokio::time::{MissedTickBehavior, interval, timeout};

use super::endpoints::{self, Endpoints, PendingAction};
use super::gateway::Gateway;
use super::group::run_group;
use super::load::{Load, PARTITIONS, TOPIC};
use super::observer::{AdminView, Observer, poll_admin};
use super::processes::{LabError, LabNodes, io_error};
use super::scenario::first_panic;
use super::session::{Action, Session};
use super::state::{LabState, NodeState, SAMPLE_INTERVAL, Tone};
use super::summary::{Summary, read_back_briefly};
use super::{LabArguments, view};
use crate::base::World;
use crate::base::counts::format_count;
use crate::base::ids::NodeId;
use crate::cli_core::console::{Console, Exit};
use crate::client::KafkaCluster;
use crate::host::limits::MAX_LAB_QUEUED_INPUTS;
use crate::host::{self, FullScreen, ScreenWriter};

/// How long a quitting lab waits for outstanding acknowledgements. The wait is short, because the cluster may be unable
/// to respond.
const LAB_FLUSH_TIMEOUT: Duration = Duration::from_millis(500);

/// The interval between checks for exited nodes and new events.
const OBSERVE_INTERVAL: Duration = Duration::from_millis(50);

/// Runs the lab until the user quits or `stop` completes. Then prints the summary and returns the exit code.
pub(super) async fn run_interactive(
    arguments: &LabArguments,
    world: &World,
    mut nodes: LabNodes,
    cluster: &KafkaCluster,
    stop: impl Future,
    console: &mut Console,
) -> Result<Exit, LabError> {
    let load = Load::start(world, cluster, 1, arguments.rate);
    tokio::select! {
        biased;
        _ = stop => {}
        reason = world.executor.failure().wait() => return Err(LabError::Panicked(reason)),
        never = run_group(cluster, load.recorder()) => match never {},
        result = Box::pin(show(arguments, world, &mut nodes, &load, console)) => result?,
    }
    console.eprintln("reading all records back");
    let recorder = load.recorder().clone();
    let _ = timeout(LAB_FLUSH_TIMEOUT, load.finish()).await; // a record that is still in flight was not acknowledged
    let (checker, timeline, end) = {
        let observed = recorder.lock();
        (observed.checker.clone(), observed.timeline.clone(), recorder.now())
    };
    let reads = read_back_briefly(cluster, &checker).await;
    let summary = Summary::new(nodes.ids().len(), &timeline, end, &checker, &reads);
    for node in nodes.ids() {
        nodes.kill(node).await?;
    }
    console.print(&summary.to_string());
    match first_panic(&nodes.read_logs()) {
        Some(panic) => console.eprintln(&format!("error: {panic}")),
        None if summary.has_anomalies() => {}
        None => return Ok(Exit::Success),
    }
    nodes.keep_dir();
    console.eprintln(&format!("kept the data and logs of the nodes in {}", nodes.dir().display()));
    Ok(Exit::Failed)
}

/// Shows the full-screen view and serves the console until the user quits. Cancelling the call restores the terminal.
async fn show(
    arguments: &LabArguments,
    world: &World,
    nodes: &mut LabNodes,
    load: &Load,
    console: &mut Console,
) -> Result<(), LabError> {
    let listener =
        endpoints::listen(world, !arguments.free_ports).await.map_err(io_error("open the console's port"))?;
    let console_url = format!("http://{}", listener.local_addr().map_err(io_error("open the console's port"))?);
    console.eprintln(&format!("console   {console_url}"));

    let gateway = Gateway::default();
    let (admin_sender, admin_view) = watch::channel(AdminView::default());
    let mut session = Session::new(world, nodes, load, gateway.clone(), Observer::new(world, admin_view));
    session.state.console_url = console_url;
    let rate = format_count(arguments.rate.into());
    session.record(Tone::Neutral, format!("writing {rate} records/s to the {PARTITIONS} partitions of topic {TOPIC}"));
    session.observe();
    let (published, state) = watch::channel(session.state.clone());
    let (action_sender, actions) = mpsc::channel(MAX_LAB_QUEUED_INPUTS);
    let endpoints = Endpoints { state: state.clone(), actions: action_sender, gateway: gateway.clone() };

    let screen = FullScreen::enter().map_err(io_error("switch the terminal to full-screen mode"))?;
    let keys = host::read_keys().map_err(io_error("read from the terminal"))?;
    let painter = world.executor.reactor("lab.draw");
    let writer = screen.writer();
    let has_colour = console.colours.out;
    let draw = async move {
        // Drawing fails only if the terminal is gone. The input then ends too, which ends the lab.
        let _ = draw_changes(writer, state, has_colour).await;
    };
    painter.run(Box::new(move || Box::pin(draw))).await;
    tokio::select! {
        biased;
        result = handle_input(&mut session, keys, actions, published) => result,
        never = endpoints::serve(listener, endpoints) => match never {},
        never = poll_admin(gateway, admin_sender) => match never {},
    }
}

/// Draws each published state. Drawing also adapts the view to the terminal's current size.
async fn draw_changes(writer: ScreenWriter, mut states: watch::Receiver<LabState>, has_colour: bool) -> io::Result<()> {
    let mut terminal = Terminal::new(TermionBackend::new(writer))?;
    while states.changed().await.is_ok() {
        let state = states.borrow_and_update().clone();
        terminal.draw(|frame| view::draw(&state, has_colour, frame.buffer_mut()))?;
    }
    Ok(())
}

async fn handle_input(
    session: &mut Session<'_>,
    mut keys: mpsc::Receiver<Key>,
    mut actions: mpsc::Receiver<PendingAction>,
    published: watch::Sender<LabState>,
) -> Result<(), LabError> {
    let mut checks = interval(OBSERVE_INTERVAL);
    let mut samples = interval(SAMPLE_INTERVAL);
    checks.set_missed_tick_behavior(MissedTickBehavior::Skip);
    samples.set_missed_tick_behavior(MissedTickBehavior::Skip);
    loop {
        tokio::select! {
            biased;
            key = keys.recv() => match key {
                None | Some(Key::Char('q') | Key::Ctrl('c')) => return Ok(()),
                Some(key) => {
                    if let Some(action) = interpret_key(key, &mut session.state) {
                        let outcome = session.act(action, session.state.selected).await;
                        session.state.warning = outcome.err().map(|error| error.first_line());
                    }
                }
            },
            Some((request, reply)) = actions.recv() => {
                let outcome = session.act(request.action, request.node_id.map(NodeId)).await;
                let _ = reply.send(outcome); // fails only if the client has disconnected
            }
            () = session.finish_operation() => {}
            _ = samples.tick() => {
                session.observe();
                session.sample();
            }
            _ = checks.tick() => {
                let events = session.state.events.len();
                session.supervise().await?;
                session.observe();
                if session.state.events.len() == events {
                    continue;
                }
            }
        }
        published.send_replace(session.state.clone());
    }
}

/// Applies a key that only changes the view, or returns the key's action for the selected node.
fn interpret_key(key: Key, state: &mut LabState) -> Option<Action> {
    state.warning = None;
    let closes_help = std::mem::take(&mut state.shows_help);
    let count = state.nodes.len();
    let position = state.nodes.iter().position(|node| Some(node.id) == state.selected)?;
    let node = &state.nodes[position];
    match key {
        Key::Char('k') => return Some(Action::Kill),
        Key::Char('r') => return Some(Action::Restart),
        Key::Char('p') if node.state() == NodeState::Paused => return Some(Action::Resume),
        Key::Char('p') => return Some(Action::Pause),
        Key::Char('c') if node.state() == NodeState::CutOff => return Some(Action::Reconnect),
        Key::Char('c') => return Some(Action::Cut),
        Key::Char('d') if node.is_drained() => return Some(Action::Undrain),
        Key::Char('d') => return Some(Action::Drain),
        Key::Char('a' | '+') => return Some(Action::Add),
        Key::Char('x') => return Some(Action::Remove),
        Key::Char('w') => return Some(Action::Wipe),
        Key::Char('m') => return Some(Action::Move),
        Key::Char('?' | 'h') => state.shows_help = !closes_help,
        Key::Right | Key::Down | Key::Char('\t') => state.selected = Some(state.nodes[(position + 1) % count].id),
        Key::Left | Key::Up | Key::BackTab => state.selected = Some(state.nodes[(position + count - 1) % count].id),
        Key::Char(digit @ '1'..='9') => {
            let id = NodeId(digit as i32 - '0' as i32);
            if state.node(id).is_some() {
                state.selected = Some(id);
            } else {
                state.warning = Some(format!("there is no node {id}; node {} is still selected", node.id));
            }
        }
        _ => {}
    }
    None
}
