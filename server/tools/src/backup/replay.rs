//! Reads the changes that follow a snapshot, across segments and without a gap.

use engine::format::kv_wire::KvFields;
use engine::ids::Revision;
use proto::mvccpb::Event;
use proto::mvccpb::event::EventType;
use server::fatal::Exit;
use server::snapshot::etcd;
use server::snapshot::file::{SnapshotFile, Visit};

use super::directory::{Directory, Entry};
use super::error::Error;
use super::moment::Moment;
use super::segment::{Batch, Place, Reader};

pub struct Replay<'a> {
    directory: &'a Directory,
    segments: std::vec::IntoIter<Entry>,
    reader: Option<Reader>,
    /// The last revision that was returned, at first the snapshot's.
    pub revision: i64,
    /// The last time that was returned, at first the snapshot's.
    pub time: Moment,
}

fn revision_of(event: &Event) -> i64 {
    event.kv.as_ref().map_or(0, |kv| kv.mod_revision)
}

impl<'a> Replay<'a> {
    pub fn after(directory: &'a Directory, snapshot: &Entry) -> Self {
        Self {
            directory,
            segments: directory.segments_after(snapshot).into_iter(),
            reader: None,
            revision: snapshot.revision,
            time: snapshot.time,
        }
    }

    /// The next batch, without the events of earlier revisions.
    ///
    /// # Errors
    /// Revisions are damaged or missing, and no later segment has them again.
    pub fn next(&mut self) -> Result<Option<Batch>, Error> {
        let mut read = self.read();
        loop {
            if matches!(read, Ok(Some(_)) | Err(Error::NewerFormat { .. })) {
                return read;
            }
            let Some(next) = self.segments.as_slice().first().copied() else {
                return read;
            };
            let Some(entry) = self.segments.find(|it| it.revision <= self.revision) else {
                return read.and(Err(self.missing(next.revision)));
            };
            read = Reader::open(self.directory, &entry).and_then(|reader| {
                self.reader = Some(reader);
                self.read()
            });
        }
    }

    /// That of the last batch.
    pub fn place(&self) -> Place {
        self.reader.as_ref().map_or((0, 0), Reader::place)
    }

    fn missing(&self, last: i64) -> Error {
        let (dir, first) = (self.directory.path.clone(), self.revision + 1);
        Error::Missing { dir, first, last }
    }

    /// Reads on to the end of the timeline.
    pub fn finish(&mut self) -> Result<(), Error> {
        while self.next()?.is_some() {}
        Ok(())
    }

    fn read(&mut self) -> Result<Option<Batch>, Error> {
        let Some(reader) = &mut self.reader else {
            return Ok(None);
        };
        let Some(mut batch) = reader.next_batch()? else {
            return Ok(None);
        };
        batch.events.retain(|it| revision_of(it) > self.revision);
        let mut last = self.revision;
        for revision in batch.events.iter().map(revision_of) {
            if revision != last && revision - 1 != last {
                return Err(reader.damaged(&format!("revision {revision} follows {last}")));
            }
            last = revision;
        }
        (self.revision, self.time) = (last, Moment(batch.time_ms));
        Ok(Some(batch))
    }

    fn records(mut self, last: i64, visit: Visit<'_>) -> Result<(), Exit> {
        while self.revision < last {
            let mut batch = self.next()?.ok_or_else(|| self.missing(last))?;
            batch.events.retain(|it| revision_of(it) <= last);
            as_records(&batch.events, visit)?;
        }
        Ok(())
    }
}

/// Visits the events of whole revisions as the records that etcd would have stored.
pub fn as_records(events: &[Event], visit: Visit<'_>) -> Result<(), Exit> {
    let (mut at, mut value) = (Revision::default(), Vec::new());
    for event in events {
        let is_delete = event.r#type() == EventType::Delete;
        let Some(kv) = &event.kv else {
            break;
        };
        at = match kv.mod_revision == at.main {
            true => Revision::new(at.main, at.sub + 1),
            false => Revision::new(kv.mod_revision, 0),
        };
        value.clear();
        let fields = KvFields {
            key: &kv.key,
            create_revision: kv.create_revision,
            // A stored delete has only its key.
            mod_revision: if is_delete { 0 } else { kv.mod_revision },
            version: kv.version,
            value: &kv.value,
            lease: kv.lease,
        };
        fields.write(&mut value);
        let (key, len) = etcd::revision_key(at, is_delete);
        visit(&key[..len], &value)?;
    }
    Ok(())
}

/// Opens `snapshot`, still unverified, with the changes up to `revision` after its records.
pub fn open_at(
    directory: &Directory,
    snapshot: &Entry,
    revision: i64,
) -> Result<SnapshotFile, Error> {
    let file = directory.open_snapshot(snapshot)?;
    let (directory, snapshot) = (directory.clone(), *snapshot);
    let changes =
        move |visit: Visit<'_>| Replay::after(&directory, &snapshot).records(revision, visit);
    Ok(file.followed_by(Box::new(changes)))
}
