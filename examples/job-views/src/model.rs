//! What the site writes: a topic of views, and tables of members and postings.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use lovebird::Keyed;
use lovebird::clients::Key;
use lovebird::tables::Table;
use lovebird::topics::Topic;
use serde::{Deserialize, Serialize};

pub type Views = Topic<View>;
pub type Members = Table<String, Member>;
pub type Postings = Table<u32, Posting>;

/// A member has looked at a posting.
#[derive(Serialize, Deserialize)]
pub struct View {
    /// `SENDER/NUMBER`. Each sender numbers its views from 1, so that it can repeat a request.
    pub id: String,
    pub member: String,
    pub posting: u32,
    /// In Unix seconds.
    #[serde(default = "now")]
    pub time: u32,
}

/// A member's profile. Not every member has one.
#[derive(Clone, Serialize, Deserialize)]
pub struct Member {
    pub industry: String,
}

#[derive(Serialize, Deserialize)]
pub struct Posting {
    pub title: String,
    #[serde(default)]
    pub text: String,
}

impl View {
    /// The cluster remembers only the latest numbers of each sender. So these keys need no more memory at a
    /// higher rate of views.
    pub fn numbered_key(&self) -> Option<Key> {
        let (sender, number) = self.id.rsplit_once('/')?;
        Some(Key { name: sender.to_owned(), number: number.parse().ok()? })
    }

    pub fn event_time(&self) -> SystemTime {
        UNIX_EPOCH + Duration::from_secs(self.time.into())
    }
}

impl Keyed for View {
    fn key(&self) -> &[u8] {
        self.member.as_bytes()
    }
}

pub fn unix_seconds(time: SystemTime) -> u32 {
    time.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs().try_into().unwrap_or(u32::MAX)
}

pub fn now() -> u32 {
    unix_seconds(SystemTime::now())
}
