//! The program in `docs/guide/postgres.md`.

use lovebird::tables::{Change, Table, changes};
use lovebird::{feeds::FIRST, serve::CommandLine, serve::Server};

#[derive(serde::Serialize, serde::Deserialize)]
struct Book { title: String }
type Books = Table<i64, Book>;

fn main() -> std::process::ExitCode {
    let (command_line, ()) = CommandLine::parse("books");
    let books = lovebird_postgres::mirror::<Book>("books", "postgres://USER:PASSWORD@localhost/shop", "books");
    let file = command_line.data_dir().with_added_extension("search.db");
    let search = lovebird_sqlite::Sqlite::new(file, |db, _, row: Change<i64, Book>| match row.value {
        Some(book) => db.execute("REPLACE INTO books (rowid, title) VALUES (?1, ?2)", (row.key, book.title)),
        None => db.execute("DELETE FROM books WHERE rowid = ?1", [row.key]),
    })
    .schema("CREATE VIRTUAL TABLE IF NOT EXISTS books USING fts5(title)")
    .on_beginning("DELETE FROM books");
    Server::new(Books::default)
        .source(books.into_table::<Books>(FIRST))
        .feed(changes::<Books>(FIRST).view("search", search).feed())
        .run(command_line)
}
