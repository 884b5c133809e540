//! Reads all pages of a list that may change meanwhile.
//!
//! The lists have an order that edits do not change. A new item then only repeats another, but when one that was read is deleted, an unread
//! one slips onto a page that is done. So a list of several pages is read again, until nothing has vanished between two readings.

use std::collections::BTreeMap;

use serde::de::DeserializeOwned;
use serde_json::Value;

use super::{Api, Request};
use crate::wire::{Named, parse};
use crate::{Error, Kind, Result, Time};

const READINGS: usize = 5;
const PAGES: i64 = 1000;
const LIST_BYTES: usize = 64 << 20;

#[derive(Default)]
pub(crate) struct List<'a> {
    pub(crate) path: &'a str,
    /// Ends in `&`, unless it is empty.
    pub(crate) query: &'a str,
    /// The field of the answer that has the items, if it is no list itself.
    pub(crate) within: Option<&'a str>,
    /// The fields to keep, if not all.
    pub(crate) fields: Option<&'a [&'a str]>,
    /// For a list that does not tell its length: so many empty pages in a row are its end.
    pub(crate) empty_pages: u64,
    /// The JSON pointer to an item's number, if that is not its `id`.
    pub(crate) id_at: Option<&'a str>,
    /// The items have no ids, and keep their order.
    pub(crate) is_unnumbered: bool,
}

struct Reading {
    now: Time,
    pages: i64,
    items: BTreeMap<u64, Value>,
}

impl Api {
    pub(crate) async fn list<T: DeserializeOwned>(&self, path: &str) -> Result<Vec<T>> {
        Ok(self.read_list(&List { path, ..List::default() }).await?.1)
    }

    /// For items that have names in place of ids, as branches do.
    pub(crate) async fn list_names(&self, path: &str) -> Result<Vec<String>> {
        let list = List { path, fields: Some(&["name"]), is_unnumbered: true, ..List::default() };
        let (_, all) = self.read_list::<Named>(&list).await?;
        Ok(all.into_iter().map(|item| item.name).collect())
    }

    pub(crate) async fn list_within<T: DeserializeOwned>(
        &self,
        path: &str,
        query: &str,
        field: &str,
    ) -> Result<Vec<T>> {
        Ok(self.read_list(&List { path, query, within: Some(field), ..List::default() }).await?.1)
    }

    /// The time of the first answer, and the items in the order of their ids.
    pub(crate) async fn read_list<T: DeserializeOwned>(&self, list: &List<'_>) -> Result<(Time, Vec<T>)> {
        let (now, items) = self.read_until_stable(list).await?;
        Ok((now, parse(items.into())?))
    }

    async fn read_until_stable(&self, list: &List<'_>) -> Result<(Time, Vec<Value>)> {
        let Reading { now, pages, mut items } = self.read_once(list).await?;
        if pages == 1 {
            return Ok((now, items.into_values().collect()));
        }
        for _ in 1..READINGS {
            let earlier: Vec<_> = items.into_keys().collect();
            items = self.read_once(list).await?.items;
            if earlier.iter().all(|id| items.contains_key(id)) {
                return Ok((now, items.into_values().collect()));
            }
        }
        Err(Error::Unavailable(format!("the forge's list {} changes faster than it can be read", list.path)))
    }

    async fn read_once(&self, list: &List<'_>) -> Result<Reading> {
        let (size_key, size) = if self.kind == Kind::Gitea { ("limit", 50) } else { ("per_page", 100) };
        let mut reading = Reading { now: Time::MAX, pages: 0, items: BTreeMap::new() };
        let (mut next, mut bytes, mut empty_pages) = (None, 0, 0);
        while reading.pages < PAGES && bytes <= LIST_BYTES {
            reading.pages += 1;
            let query =
                next.unwrap_or_else(|| format!("{}{size_key}={size}&page={}", list.query, reading.pages));
            let answer = self.ask(&format!("{}?{query}", list.path), &Request::Get).await?;
            reading.now = reading.now.min(answer.now());
            let items = items_of(answer.json()?, list.within)?;
            let count = items.len() as i64;
            for mut item in items {
                let number = item.pointer(list.id_at.unwrap_or("/id")).cloned().unwrap_or_default();
                let id = if list.is_unnumbered { reading.items.len() as u64 } else { parse(number)? };
                if let Some(fields) = list.fields {
                    item = fields.iter().map(|field| (*field, item[field].take())).collect();
                }
                reading.items.insert(id, item);
            }
            bytes += if list.fields.is_some() { 0 } else { answer.body.len() };
            empty_pages = if count == 0 { empty_pages + 1 } else { 0 };
            next = answer.next_query().map(str::to_owned);
            // Gitea leaves out hidden items after paging, and its operator can make pages smaller.
            let passed = if count == 0 { reading.pages * size } else { reading.items.len() as i64 };
            let lacks_some = answer.number("x-total-count").is_some_and(|total| passed < total);
            // A full last page is "not modified" when it gets a successor.
            if next.is_none() && count < size && !lacks_some && empty_pages >= list.empty_pages {
                return Ok(reading);
            }
        }
        Err(Error::Refused(format!("the forge's list {} is too long to be read", list.path)))
    }
}

fn items_of(mut body: Value, within: Option<&str>) -> Result<Vec<Value>> {
    if let Some(items) = within.and_then(|field| body.get_mut(field)) {
        body = items.take();
    }
    parse(body).map(Option::unwrap_or_default)
}
