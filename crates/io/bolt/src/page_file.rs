//! Reads pages from the file and checks what their headers claim before it is relied on.

use crate::error::Error;
use crate::format::{ELEMENT, PAGE_HEADER, PageHeader};
use crate::page::{kind_of, used_bytes};
use crate::storage::PageFile;
use bytes::Bytes;

/// Reads one page of the file as raw bytes.
pub(crate) fn read_bytes(
    file: &dyn PageFile,
    offset: u64,
    len: usize,
    id: u64,
) -> Result<Vec<u8>, Error> {
    let mut buf = vec![0; len];
    read_into(file, &mut buf, offset, id)?;
    Ok(buf)
}

/// Like [`read_bytes`], into a buffer of the caller.
pub(crate) fn read_into(
    file: &dyn PageFile,
    buf: &mut [u8],
    offset: u64,
    id: u64,
) -> Result<(), Error> {
    file.read_at(buf, offset)
        .map_err(|e| Error::io(format!("read page {id}"), e))
}

/// Fills `buf` with the pages from `first` on. If the disk refuses that, each page is read once more by itself: the error may
/// pass, and otherwise it names the page.
pub(crate) fn read_whole_pages(
    file: &dyn PageFile,
    page_size: usize,
    first: u64,
    buf: &mut [u8],
) -> Result<(), Error> {
    match read_into(file, buf, first * page_size as u64, first) {
        Err(error) if error.is_damage() => {}
        read => return read,
    }
    (first..)
        .zip(buf.chunks_mut(page_size))
        .try_for_each(|(id, page)| {
            read_into(file, page, id * page_size as u64, id).map_err(|error| match &error {
                Error::Io { source, .. } if error.is_damage() => {
                    Error::damage(id, format!("it cannot be read: {source}"))
                }
                _ => error,
            })
        })
}

/// Reads a leaf or branch page, with only those overflow pages that its elements use. `verify` gets every page,
/// with the number of the first one, before its content is relied on.
pub(crate) fn read_tree_page(
    file: &dyn PageFile,
    page_size: usize,
    id: u64,
    high_water: u64,
    verify: impl Fn(u64, &[u8]) -> Result<(), Error>,
) -> Result<Bytes, Error> {
    if id < 2 || id >= high_water {
        return Err(Error::damage(
            id,
            format!("referred to, but the data pages are 2 to {high_water} (exclusive)"),
        ));
    }
    let mut buf = vec![0; page_size];
    read_whole_pages(file, page_size, id, &mut buf)?;
    verify(id, &buf)?;
    let header = PageHeader::read(&buf);
    if header.overflow == 0 {
        return Ok(buf.into());
    }
    let kind = kind_of(header, id)?;
    let end = id + u64::from(header.overflow);
    if end >= high_water {
        return Err(Error::damage(
            id,
            format!("its overflow ends at page {end}, beyond the {high_water} pages in use"),
        ));
    }
    // Do not trust the overflow count, which could make us read gigabytes if it is damaged. Read only what the
    // elements use.
    let count = usize::from(header.count);
    let table = PAGE_HEADER + ELEMENT * count;
    let run = (u64::from(header.overflow) + 1) * page_size as u64;
    if table as u64 > run {
        return Err(Error::damage(
            id,
            format!("{count} elements do not fit {run} bytes"),
        ));
    }
    if table > page_size {
        buf.resize(table.next_multiple_of(page_size), 0);
        read_whole_pages(file, page_size, id, &mut buf)?;
        verify(id, &buf)?;
    }
    let used = used_bytes(&buf, kind, count);
    if used > run {
        return Err(Error::damage(
            id,
            format!("its elements end at byte {used} of {run}"),
        ));
    }
    let have = buf.len();
    let want = (used as usize).next_multiple_of(page_size);
    if want > have {
        // The allocator often has zeroed memory of this size, so that `vec!` does not need to fill it.
        let mut whole = vec![0; want];
        whole[..have].copy_from_slice(&buf);
        let next = id + (have / page_size) as u64;
        read_whole_pages(file, page_size, next, &mut whole[have..])?;
        verify(next, &whole[have..])?;
        buf = whole;
    }
    Ok(buf.into())
}
