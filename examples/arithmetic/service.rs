//! The service: a table of variables, and the commands that change it. Replication needs no other code from you.
use imbl::OrdMap;
use lovebird::reshape::OwnedKeys;
use lovebird::{Context, StateMachine, store};
use serde::{Deserialize, Serialize};

/// A command in the log, such as `x+=5`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Command {
    pub name: String,
    pub operator: Operator,
    pub operand: i64,
}

/// The log stores an operator as its position in this list. Add new operators only at the end.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[rustfmt::skip]
pub enum Operator { Add, Subtract, Multiply, Divide, Set }

/// All variables that were ever set. The map is sorted, so equal states have equal snapshots. Its clones share their data.
#[derive(Clone, Default)]
pub struct Arithmetic(OrdMap<String, i64>);

impl StateMachine for Arithmetic {
    type Command = Command;
    type Reply = Result<i64, String>; // the new value, or the reason for a refusal
    type Query = String;
    type Answer = i64;
    type Snapshot = OrdMap<String, i64>;

    fn apply(&mut self, _: &Context, command: Command) -> Self::Reply {
        let new = self.value_after(&command)?;
        self.0.insert(command.name, new);
        Ok(new)
    }
    fn query(&self, _: &Context, name: String) -> i64 {
        self.0.get(&name).copied().unwrap_or(0)
    }
    fn snapshot(&self, _version: u32) -> Self::Snapshot {
        self.0.clone()
    }
    fn restore(&mut self, _version: u32, snapshot: Self::Snapshot) {
        self.0 = snapshot;
    }
    // Only the command `reshape` needs this, to spread the variables over more groups.
    fn retain_keys(&mut self, keys: &OwnedKeys) -> store::Result<()> {
        self.0 = self.0.clone().into_iter().filter(|(name, _)| keys.contains(name)).collect();
        Ok(())
    }
}

impl Arithmetic {
    pub fn value_after(&self, Command { name, operator, operand }: &Command) -> Result<i64, String> {
        let old = self.0.get(name).copied().unwrap_or(0);
        let new = match operator {
            Operator::Add => old.checked_add(*operand),
            Operator::Subtract => old.checked_sub(*operand),
            Operator::Multiply => old.checked_mul(*operand),
            Operator::Divide if *operand == 0 => return Err(format!("{name} stays {old}: division by 0")),
            Operator::Divide => old.checked_div(*operand),
            Operator::Set => Some(*operand),
        };
        new.ok_or_else(|| format!("{name} stays {old}: the result is no 64-bit integer"))
    }
}
