//! The keys of the screen.

use super::model::WatchScreen;
use crossterm::event::{KeyCode, KeyEvent, KeyEventKind, KeyModifiers};

/// How many events a page has.
const PAGE: usize = 10;

/// The keys, for the help.
pub const HELP: [(&str, &str); 8] = [
    ("q  Esc  Ctrl-C", "quit"),
    ("p  Space", "pause the screen"),
    ("s", "sort the nodes"),
    ("f", "next cluster"),
    ("↑ ↓  k j", "events, one by one"),
    ("PgUp PgDn", "events, ten by ten"),
    ("End", "the newest event"),
    ("?", "this help"),
];

/// What a key requests from the program.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyAction {
    /// Nothing.
    Nothing,
    /// The end.
    Quit,
    /// Another formation.
    NextFormation,
}

/// Processes a key.
#[expect(clippy::wildcard_enum_match_arm, reason = "keys of a keyboard, not states of ours")]
pub fn press(screen: &mut WatchScreen, key: KeyEvent) -> KeyAction {
    if key.kind == KeyEventKind::Release {
        return KeyAction::Nothing;
    }
    if key.modifiers.contains(KeyModifiers::CONTROL) {
        let quit = matches!(key.code, KeyCode::Char('c' | 'd'));
        return if quit { KeyAction::Quit } else { KeyAction::Nothing };
    }
    match key.code {
        KeyCode::Esc if screen.help => screen.help = false,
        KeyCode::Char('q' | 'Q') | KeyCode::Esc => return KeyAction::Quit,
        KeyCode::Char('f' | 'F') => return KeyAction::NextFormation,
        KeyCode::Char('p' | 'P' | ' ') => screen.pause(),
        KeyCode::Char('s' | 'S') => screen.sort = screen.sort.next(),
        KeyCode::Char('?' | 'h') => screen.help = !screen.help,
        KeyCode::Up | KeyCode::Char('k') => screen.older(1),
        KeyCode::Down | KeyCode::Char('j') => screen.newer(1),
        KeyCode::PageUp => screen.older(PAGE),
        KeyCode::PageDown => screen.newer(PAGE),
        KeyCode::End => screen.newer(usize::MAX),
        // Other keys have no effect.
        _ => {}
    }
    KeyAction::Nothing
}
