//! Opens a bbolt file and iterates over its buckets in key order, keeping one page per tree level
//! in memory. Every reference is validated before it is followed, and every length is checked
//! against the file size.

use std::fs::File;
use std::os::unix::fs::FileExt;

use super::{
    BRANCH, BoltError, ELEMENT_BYTES, HEAD_BYTES, IS_BUCKET, LEAF, MAGIC, META, META_BYTES, Pair,
    VERSION, damaged, fnv64a, u16_at, u32_at, u64_at,
};

/// Maximum bytes of a page including its overflow pages. etcd's values are far smaller.
const PAGE_SPAN_MAX: u64 = 1 << 30;

/// Accepted page sizes, in bytes.
const PAGE_SIZES: std::ops::RangeInclusive<u64> = 512..=(1 << 20);

pub trait Source {
    fn read_at(&self, offset: u64, into: &mut [u8]) -> std::io::Result<()>;
}

impl Source for File {
    fn read_at(&self, offset: u64, into: &mut [u8]) -> std::io::Result<()> {
        self.read_exact_at(into, offset)
    }
}

impl Source for &[u8] {
    fn read_at(&self, offset: u64, into: &mut [u8]) -> std::io::Result<()> {
        let from = usize::try_from(offset).map_err(std::io::Error::other)?;
        let end = from.checked_add(into.len());
        let bytes = end.and_then(|end| self.get(from..end));
        into.copy_from_slice(bytes.ok_or(std::io::ErrorKind::UnexpectedEof)?);
        Ok(())
    }
}

#[derive(Debug)]
pub struct Database<S> {
    source: S,
    page_bytes: u64,
    pages: u64,
    root: u64,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Bucket {
    /// A tree rooted at this page.
    At(u64),
    /// A leaf page stored in the bucket's own value.
    Inline(Vec<u8>),
}

#[derive(Debug)]
pub(super) struct Page {
    pub number: u64,
    pub is_leaf: bool,
    pub elements: usize,
    pub bytes: Vec<u8>,
}

struct Meta {
    page_bytes: u64,
    root: u64,
    pages: u64,
    transaction: u64,
}

impl<S: Source> Database<S> {
    /// Opens the file in the first `len` bytes of `source`.
    pub fn open(source: S, len: u64) -> Result<Self, BoltError> {
        let first = read_meta(&source, len, 0);
        let sizes = match &first {
            Some(meta) => meta.page_bytes..=meta.page_bytes,
            None => PAGE_SIZES,
        };
        let second = std::iter::successors(Some(*sizes.start()), |size| Some(size * 2))
            .take_while(|size| size <= sizes.end())
            .find_map(|at| read_meta(&source, len, at).filter(|meta| meta.page_bytes == at));
        let newest = first
            .into_iter()
            .chain(second)
            .max_by_key(|m| m.transaction);
        let Some(meta) = newest else {
            return Err(damaged("not an etcd (bbolt) database: no valid meta page"));
        };
        let there = len / meta.page_bytes;
        if meta.pages > there {
            let what = format!("file is truncated: it has {there} of {} pages", meta.pages);
            return Err(damaged(what));
        }
        Ok(Self {
            source,
            page_bytes: meta.page_bytes,
            pages: meta.pages,
            root: meta.root,
        })
    }

    /// Size of all used and free pages, excluding any trailing bytes in the file.
    pub fn bytes(&self) -> u64 {
        self.pages * self.page_bytes
    }

    pub(super) fn pages(&self) -> u64 {
        self.pages
    }

    pub fn buckets(&self) -> Result<Vec<(Vec<u8>, Bucket)>, BoltError> {
        let mut cursor = Cursor::new(self, &Bucket::At(self.root))?;
        let mut buckets = Vec::new();
        while let Some((name, value, is_bucket)) = cursor.next_element()? {
            if !is_bucket {
                return Err(damaged(
                    "the root bucket contains a key that is not a bucket",
                ));
            }
            buckets.push((name.to_vec(), bucket(value)?));
        }
        Ok(buckets)
    }

    pub fn bucket(&self, name: &[u8]) -> Result<Option<Bucket>, BoltError> {
        let mut all = self.buckets()?.into_iter();
        Ok(all.find(|(found, _)| found == name).map(|(_, at)| at))
    }

    pub(super) fn page(&self, number: u64) -> Result<Page, BoltError> {
        if number < 2 || number >= self.pages {
            return Err(damaged(format!("page {number} is out of range")));
        }
        let mut bytes = vec![0; self.page_bytes as usize];
        let offset = number * self.page_bytes;
        self.source.read_at(offset, &mut bytes)?;
        let more = u64::from(u32_at(&bytes, 12).unwrap_or(0));
        let span = (more + 1) * self.page_bytes;
        if more >= self.pages - number || span > PAGE_SPAN_MAX {
            return Err(damaged(format!(
                "page {number} has an invalid overflow count"
            )));
        }
        if more > 0 {
            bytes.resize(span as usize, 0);
            let (first, rest) = (self.page_bytes as usize, offset + self.page_bytes);
            self.source.read_at(rest, &mut bytes[first..])?;
        }
        Page::new(number, bytes)
    }
}

impl Page {
    pub fn new(number: u64, bytes: Vec<u8>) -> Result<Self, BoltError> {
        let fields = (u64_at(&bytes, 0), u16_at(&bytes, 8), u16_at(&bytes, 10));
        let (Some(own), Some(kind), Some(elements)) = fields else {
            return Err(damaged(format!("page {number} is truncated")));
        };
        if own != number {
            return Err(damaged(format!("page {number} has the wrong ID {own}")));
        }
        if kind != BRANCH && kind != LEAF {
            let what = format!("page {number} has type {kind}; expected a branch or leaf");
            return Err(damaged(what));
        }
        if kind == BRANCH && elements == 0 {
            return Err(damaged(format!(
                "page {number} is a branch without children"
            )));
        }
        Ok(Self {
            number,
            is_leaf: kind == LEAF,
            elements: usize::from(elements),
            bytes,
        })
    }
}

fn bucket(value: &[u8]) -> Result<Bucket, BoltError> {
    match (u64_at(value, 0), value.get(16..)) {
        (Some(0), Some(inline)) => Ok(Bucket::Inline(inline.to_vec())),
        (Some(page), Some(_)) => Ok(Bucket::At(page)),
        _ => Err(damaged("truncated bucket header")),
    }
}

/// Reads the meta page at byte offset `at`. `None` if it is invalid.
fn read_meta(source: &impl Source, len: u64, at: u64) -> Option<Meta> {
    let mut bytes = [0; HEAD_BYTES + META_BYTES];
    if at + bytes.len() as u64 > len {
        return None;
    }
    source.read_at(at, &mut bytes).ok()?;
    let meta = bytes.get(HEAD_BYTES..)?;
    let is_meta = u16_at(&bytes, 8)? & META != 0
        && u32_at(meta, 0)? == MAGIC
        && u32_at(meta, 4)? == VERSION
        && u64_at(meta, 56)? == fnv64a(meta.get(..56)?);
    let page_bytes = u64::from(u32_at(meta, 8)?);
    let is_size = page_bytes.is_power_of_two() && PAGE_SIZES.contains(&page_bytes);
    (is_meta && is_size).then_some(Meta {
        page_bytes,
        root: u64_at(meta, 16)?,
        pages: u64_at(meta, 40)?,
        transaction: u64_at(meta, 48)?,
    })
}

/// Deeper than any valid tree; used to detect cycles.
const DEPTH_MAX: usize = 40;

/// A key, its value, and whether the value is a bucket.
type Element<'a> = (&'a [u8], &'a [u8], bool);

#[derive(Debug)]
pub struct Cursor<'a, S> {
    database: &'a Database<S>,
    /// The pages from root to leaf, each with the next element to visit.
    stack: Vec<(Page, usize)>,
    last: Option<Vec<u8>>,
    /// Pages visited. For a valid tree this never exceeds the file's page count.
    visited: u64,
    /// Keys below this one are passed over.
    from: Vec<u8>,
}

impl<'a, S: Source> Cursor<'a, S> {
    pub fn new(database: &'a Database<S>, bucket: &Bucket) -> Result<Self, BoltError> {
        let root = match bucket {
            Bucket::At(page) => database.page(*page)?,
            Bucket::Inline(bytes) => {
                let page = Page::new(0, bytes.clone())?;
                if !page.is_leaf {
                    return Err(damaged("inline bucket contains a branch page"));
                }
                page
            }
        };
        Ok(Self {
            database,
            stack: vec![(root, 0)],
            last: None,
            visited: 0,
            from: Vec::new(),
        })
    }

    /// Passes over the keys below `key`, without reading their pages.
    pub fn seek(&mut self, key: &[u8]) {
        self.from = key.to_vec();
    }

    #[allow(clippy::should_implement_trait)]
    pub fn next(&mut self) -> Result<Option<Pair<'_>>, BoltError> {
        match self.next_element()? {
            Some((_, _, true)) => Err(damaged("unexpected nested bucket")),
            Some((key, value, false)) => Ok(Some((key, value))),
            None => Ok(None),
        }
    }

    pub(super) fn next_element(&mut self) -> Result<Option<Element<'_>>, BoltError> {
        loop {
            let Some((page, next)) = self.stack.last_mut() else {
                return Ok(None);
            };
            if *next == page.elements {
                self.stack.pop();
                continue;
            }
            let at = *next;
            *next += 1;
            if !self.from.is_empty() && is_below(page, at, &self.from) {
                continue;
            }
            if page.is_leaf {
                self.from.clear();
                return self.take(at).map(Some);
            }
            let (number, child) = (page.number, child(page, at));
            let Some(child) = child else {
                return Err(damaged(format!("invalid element {at} of page {number}")));
            };
            self.visited += 1;
            if self.stack.len() == DEPTH_MAX || self.visited > self.database.pages() {
                return Err(damaged(format!("cycle in the tree at page {number}")));
            }
            let child = self.database.page(child)?;
            self.stack.push((child, 0));
        }
    }

    fn take(&mut self, at: usize) -> Result<Element<'_>, BoltError> {
        let Some((page, _)) = self.stack.last() else {
            return Err(damaged("cursor has no current page"));
        };
        let number = page.number;
        let Some((key, value, is_bucket)) = pair(page, at) else {
            return Err(damaged(format!("invalid element {at} of page {number}")));
        };
        match &mut self.last {
            Some(last) if key <= last.as_slice() => {
                return Err(damaged(format!("keys are out of order in page {number}")));
            }
            Some(last) => {
                last.clear();
                last.extend_from_slice(key);
            }
            None => self.last = Some(key.to_vec()),
        }
        Ok((key, value, is_bucket))
    }
}

fn pair(page: &Page, at: usize) -> Option<Element<'_>> {
    let element = HEAD_BYTES + at * ELEMENT_BYTES;
    let field = |number: usize| u32_at(&page.bytes, element + 4 * number);
    let (flags, place) = (field(0)?, field(1)? as usize);
    let (key_len, value_len) = (field(2)? as usize, field(3)? as usize);
    let key = element.checked_add(place)?;
    let value = key.checked_add(key_len)?;
    let end = value.checked_add(value_len)?;
    let is_bucket = flags & IS_BUCKET != 0;
    Some((
        page.bytes.get(key..value)?,
        page.bytes.get(value..end)?,
        is_bucket,
    ))
}

/// Whether all keys of an element are below `key`. A branch lists the first key of each child.
fn is_below(page: &Page, at: usize, key: &[u8]) -> bool {
    let next_child = || {
        let element = HEAD_BYTES + (at + 1) * ELEMENT_BYTES;
        let (place, len) = (
            u32_at(&page.bytes, element)?,
            u32_at(&page.bytes, element + 4)?,
        );
        page.bytes
            .get(element + place as usize..)?
            .get(..len as usize)
    };
    match page.is_leaf {
        true => pair(page, at).is_some_and(|(found, ..)| found < key),
        false => at + 1 < page.elements && next_child().is_some_and(|first| first <= key),
    }
}

fn child(page: &Page, at: usize) -> Option<u64> {
    u64_at(&page.bytes, HEAD_BYTES + at * ELEMENT_BYTES + 8)
}
