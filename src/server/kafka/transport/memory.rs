//! Memory budgets for requests and responses, shared by all connections so that their total stays bounded.
//!
//! Each connection has a small allowance of its own, so ordinary requests never use the budget. Anything beyond it is
//! reserved *before* the buffer grows, based on the bytes received and never on the size that a frame declares.
//!
//! Unsent responses have a budget too. While it is exceeded, a connection with an unsent response handles no further
//! requests, and fetches return as little as possible, so a client that stops reading holds only one batch. Other
//! responses cannot shrink, so a connection with a large one is closed when the total is far above the budget.
//!
//! A client can hold memory for a long time by not finishing a request or not reading a response. A principal therefore
//! gets only its share of each budget (`base/ledger.rs`). Produce and Fetch draw on the shares, so atomics count them.
//!
//! A principal can have very many connections, so the sum of their allowances is limited too. So is the number of
//! partitions in its waiting fetches, each of which takes many times the memory that it took in the request. For the
//! same reason, the memory that its other unfinished requests hold has a limit (`memory_meter.rs`).
//!
//! Records that are sent straight from a segment take no memory, but keep its file open, even if the disk's file cache
//! has dropped it. These files have a budget with shares too. A fetch that finds no room in it copies its records.

use std::collections::BTreeMap;
use std::future::Future;
use std::pin::Pin;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::sleep;

use crate::base::ledger::{Owner, Usage};
use crate::base::sync::Mutex;
use crate::kafka_wire::limits::MAX_KAFKA_MESSAGE_BYTES;

/// Bytes of requests that each Kafka connection may always buffer: one socket read plus a few queued requests.
pub(super) const REQUEST_ALLOWANCE_BYTES: usize = 192 * 1024;

/// Response memory shared by all Kafka connections. When it is used up, each connection gets one response at a time and
/// reads are kept small.
pub(super) const MAX_RESPONSE_MEMORY_BYTES: usize = 512 * 1024 * 1024;

/// Bytes of unsent responses that each Kafka connection may hold even if shared response memory is exhausted.
pub(super) const RESPONSE_ALLOWANCE_BYTES: usize = 1 << 20;

/// Bytes of requests that all connections of one principal may hold outside the shared budget.
const MAX_UNRESERVED_REQUEST_BYTES: usize = 512 * 1024 * 1024;

/// That limit counts whole blocks of this size, so that small requests do not write to a counter that threads share.
const UNRESERVED_BLOCK_BYTES: usize = 4 * 1024;

/// Bytes of unsent responses that all connections of one principal may hold, however small each response is.
const MAX_PRINCIPAL_RESPONSE_BYTES: usize = 2 * MAX_RESPONSE_MEMORY_BYTES;

/// Partitions in the waiting fetches of one principal. Each takes about 500 bytes.
const MAX_WAITING_PARTITIONS: usize = 1_000_000;

/// The memory of one principal's unfinished requests. It fits about four million decoded topics and partitions, or a
/// megabyte for each of a thousand clients that share a user and all wait during a failover. A request cannot wait for
/// room, because its cost is known only once it holds the memory.
///
/// The clients of an open cluster are never refused, because one of them could get all others disconnected. Beyond this
/// limit, each of their connections runs one request at a time instead, as it would in Kafka.
pub(super) const MAX_PENDING_BYTES: usize = 1024 * 1024 * 1024;

/// The memory up to which an unfinished request is ordinary, as heartbeats and commits are.
const MAX_ORDINARY_REQUEST_BYTES: usize = 64 * 1024;

/// The room beyond `MAX_PENDING_BYTES` that only ordinary requests may use, so that large ones cannot crowd them out.
const ORDINARY_RESERVE_BYTES: usize = MAX_PENDING_BYTES / 4;

/// Unsent responses may hold one in this many of the process's file descriptors. The fetches that are being handled may
/// hold as many again. The disks' file caches leave both parts free (`broker/storage/log_dirs.rs`).
const RESPONSE_FILES_DIVISOR: usize = 16;

/// The files that a fetch holds for each partition while it is being handled: a segment and its offset index.
const FILES_PER_READ: usize = 2;

/// How often a connection whose principal has used up its share checks for room. It cannot wait in the budget's queue,
/// where it would take the memory that is left for others.
const SHARE_RETRY_INTERVAL: Duration = Duration::from_millis(10);

/// A handle to the request and response memory budgets that all connections share.
#[derive(Clone)]
pub struct MemoryBudget {
    requests: Arc<Semaphore>,
    max_request_bytes: usize,
    /// The account of each principal that has a connection. Requests never take this lock.
    accounts: Arc<Mutex<BTreeMap<Owner, Weak<Account>>>>,
    /// The total size of all unsent responses.
    responses: Arc<AtomicUsize>,
    /// The part of `responses` by which principals exceed the largest possible share. Each connection may hold one
    /// response regardless of the budget, and that must not take the memory that is left for other principals.
    excess_responses: Arc<AtomicUsize>,
    files: Arc<ResponseFiles>,
    /// The account that this handle charges, or `None` if it may use the whole budgets.
    account: Option<Arc<Account>>,
    /// Counts the unfinished requests of the handles that have no account. Its other counters stay at zero.
    cluster: Arc<Account>,
}

/// The files of all unsent responses. A file counts once for each range of it, because the ranges are not compared.
struct ResponseFiles {
    used: AtomicUsize,
    total: AtomicUsize,
    /// The number of threads that handle fetches.
    reactors: AtomicUsize,
}

/// The memory that the connections of one principal hold.
struct Account {
    owner: Owner,
    request_bytes: AtomicUsize,
    response_bytes: AtomicUsize,
    response_files: AtomicUsize,
    unreserved_bytes: AtomicUsize,
    waiting_partitions: AtomicUsize,
    pending_bytes: AtomicUsize,
}

/// The partitions of one waiting fetch. Dropping this releases them.
pub(crate) struct WaitingPartitions {
    account: Option<Arc<Account>>,
    count: usize,
}

impl Drop for WaitingPartitions {
    fn drop(&mut self) {
        if let Some(account) = &self.account {
            account.waiting_partitions.fetch_sub(self.count, Ordering::Relaxed);
        }
    }
}

/// The memory of one unfinished request. Dropping this releases it.
#[derive(Default)]
pub(crate) struct PendingCharge {
    account: Option<Arc<Account>>,
    bytes: usize,
}

impl PendingCharge {
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }
}

impl Drop for PendingCharge {
    fn drop(&mut self) {
        if let Some(account) = &self.account {
            account.pending_bytes.fetch_sub(self.bytes, Ordering::Relaxed);
        }
    }
}

/// The memory of a response that is on its way from another thread to its connection. Dropping this releases it.
pub(crate) struct ResponseCharge {
    memory: MemoryBudget,
    bytes: usize,
}

impl Drop for ResponseCharge {
    fn drop(&mut self) {
        self.memory.change_responses(self.bytes.wrapping_neg());
    }
}

/// The files of a response that has yet to reach its connection. Dropping this releases them.
pub(crate) struct FileCharge {
    memory: MemoryBudget,
    files: usize,
}

impl Drop for FileCharge {
    fn drop(&mut self) {
        self.memory.change_files(self.files.wrapping_neg());
    }
}

impl Account {
    fn new(owner: Owner) -> Self {
        Self {
            owner,
            request_bytes: AtomicUsize::new(0),
            response_bytes: AtomicUsize::new(0),
            response_files: AtomicUsize::new(0),
            unreserved_bytes: AtomicUsize::new(0),
            waiting_partitions: AtomicUsize::new(0),
            pending_bytes: AtomicUsize::new(0),
        }
    }

    /// Returns the part of `response_bytes` that exceeds the largest possible share.
    fn excess(&self, response_bytes: usize) -> usize {
        response_bytes.saturating_sub(self.owner.allowance(MAX_RESPONSE_MEMORY_BYTES as u64, 0) as usize)
    }
}

impl MemoryBudget {
    pub fn new(max_request_bytes: usize) -> Self {
        let max_request_bytes = max_request_bytes.min(u32::MAX as usize);
        let requests = Arc::new(Semaphore::new(max_request_bytes));
        Self {
            requests,
            max_request_bytes,
            accounts: Arc::default(),
            responses: Arc::default(),
            excess_responses: Arc::default(),
            files: Arc::new(ResponseFiles {
                used: AtomicUsize::new(0),
                total: AtomicUsize::new(usize::MAX),
                reactors: AtomicUsize::new(1),
            }),
            account: None,
            cluster: Arc::new(Account::new(Owner::CLUSTER)),
        }
    }

    /// Sizes the budget of files for the process's open-file limit, and for the number of threads that handle fetches.
    pub(crate) fn limit_files(&self, max_open_files: Option<usize>, reactors: usize) {
        let total = max_open_files.unwrap_or(usize::MAX) / RESPONSE_FILES_DIVISOR;
        self.files.total.store(total, Ordering::Relaxed);
        self.files.reactors.store(reactors, Ordering::Relaxed);
    }

    /// Returns a handle that charges `owner`.
    pub(crate) fn for_owner(&self, owner: &Owner) -> Self {
        Self { account: (!owner.is_cluster()).then(|| self.open_account(owner)), ..self.clone() }
    }

    /// Creates an empty reservation for a new connection.
    pub(crate) fn reservation(&self) -> MemoryReservation {
        MemoryReservation {
            memory: self.clone(),
            reserved: None,
            acquiring: None,
            response_bytes: 0,
            response_files: 0,
            unreserved_bytes: 0,
        }
    }

    fn open_account(&self, owner: &Owner) -> Arc<Account> {
        let mut accounts = self.accounts.lock();
        if let Some(account) = accounts.get(owner).and_then(Weak::upgrade) {
            return account;
        }
        accounts.retain(|_, account| account.strong_count() > 0);
        let account = Arc::new(Account::new(owner.clone()));
        accounts.insert(owner.clone(), Arc::downgrade(&account));
        account
    }

    fn reserved_bytes(&self) -> usize {
        self.max_request_bytes - self.requests.available_permits()
    }

    /// Takes request memory, if the budget and the account's share have room for it.
    fn try_acquire(&self, bytes: u32) -> Option<OwnedSemaphorePermit> {
        if let Some(Account { owner, request_bytes, .. }) = self.account.as_deref() {
            let used = request_bytes.load(Ordering::Relaxed) as u64;
            let used_by_others = (self.reserved_bytes() as u64).saturating_sub(used);
            if used + u64::from(bytes) > owner.allowance(self.max_request_bytes as u64, used_by_others) {
                return None;
            }
        }
        Arc::clone(&self.requests).try_acquire_many_owned(bytes).ok()
    }

    /// Waits until request memory can be taken.
    async fn acquire(self, bytes: u32) -> OwnedSemaphorePermit {
        if self.account.is_none() {
            return self.requests.acquire_many_owned(bytes).await.expect("the semaphore is never closed");
        }
        loop {
            sleep(SHARE_RETRY_INTERVAL).await;
            if let Some(permit) = self.try_acquire(bytes) {
                return permit;
            }
        }
    }

    /// Returns the memory that each owner holds.
    pub(crate) fn usage(&self) -> Vec<Usage> {
        let accounts: Vec<_> = self.accounts.lock().values().filter_map(Weak::upgrade).collect();
        let mut usage = Vec::new();
        let mut add = |resource: &'static str, total: usize, mut rest: usize, counter: fn(&Account) -> &AtomicUsize| {
            let total = total as u64;
            for account in &accounts {
                let used = counter(account).load(Ordering::Relaxed);
                rest = rest.saturating_sub(used);
                usage.push(Usage { resource, owner: account.owner.clone(), used: used as u64, total });
            }
            usage.push(Usage { resource, owner: Owner::CLUSTER, used: rest as u64, total });
        };
        let responses = self.responses.load(Ordering::Relaxed);
        add("request_bytes", self.max_request_bytes, self.reserved_bytes(), |account| &account.request_bytes);
        add("response_bytes", MAX_RESPONSE_MEMORY_BYTES, responses, |account| &account.response_bytes);
        let max_files = self.files.total.load(Ordering::Relaxed);
        add("response_files", max_files, self.files.used.load(Ordering::Relaxed), |account| &account.response_files);
        add("connection_buffer_bytes", MAX_UNRESERVED_REQUEST_BYTES, 0, |account| &account.unreserved_bytes);
        add("waiting_fetch_partitions", MAX_WAITING_PARTITIONS, 0, |account| &account.waiting_partitions);
        add("pending_request_bytes", MAX_PENDING_BYTES, 0, |account| &account.pending_bytes);
        usage.retain(|usage| usage.used > 0);
        usage
    }

    /// Returns how many bytes remain of this handle's share of the response budget.
    pub(crate) fn response_bytes_left(&self) -> usize {
        let excess = self.excess_responses.load(Ordering::Relaxed);
        let counted = self.responses.load(Ordering::Relaxed).saturating_sub(excess);
        let Some(account) = &self.account else { return MAX_RESPONSE_MEMORY_BYTES.saturating_sub(counted) };
        let used = account.response_bytes.load(Ordering::Relaxed);
        let used_by_others = counted.saturating_sub(used - account.excess(used));
        let allowance = account.owner.allowance(MAX_RESPONSE_MEMORY_BYTES as u64, used_by_others as u64);
        (allowance as usize).saturating_sub(used)
    }

    /// Returns how many files the response to one fetch may hold.
    ///
    /// This reserves nothing, so that a response which is sent at once never writes to a counter that threads share.
    /// Every reactor may be handling a fetch that is not charged yet, so each gets only its part of what is left.
    pub(crate) fn max_fetch_files(&self) -> usize {
        let total = self.files.total.load(Ordering::Relaxed);
        let used_by_all = self.files.used.load(Ordering::Relaxed);
        let left = match &self.account {
            None => total.saturating_sub(used_by_all),
            Some(account) => {
                let used = account.response_files.load(Ordering::Relaxed);
                let allowance = account.owner.allowance(total as u64, used_by_all.saturating_sub(used) as u64);
                (allowance as usize).saturating_sub(used)
            }
        };
        left / (FILES_PER_READ * self.files.reactors.load(Ordering::Relaxed))
    }

    /// Charges the files of a fetch that waits for the disk. `files` must not exceed [`Self::max_fetch_files`].
    pub(crate) fn charge_files(&self, files: usize) -> FileCharge {
        self.change_files(files);
        FileCharge { memory: self.clone(), files }
    }

    /// Changes the number of files of the unsent responses. A decrease is a difference that has wrapped around.
    fn change_files(&self, difference: usize) {
        if difference == 0 {
            return;
        }
        self.files.used.fetch_add(difference, Ordering::Relaxed);
        if let Some(account) = &self.account {
            account.response_files.fetch_add(difference, Ordering::Relaxed);
        }
    }

    /// Returns whether a fetch with `count` partitions may wait for records.
    pub(crate) fn can_wait(&self, count: usize) -> bool {
        let has_room =
            |account: &Account| account.waiting_partitions.load(Ordering::Relaxed) + count <= MAX_WAITING_PARTITIONS;
        self.account.as_deref().is_none_or(has_room)
    }

    /// Counts the partitions of a waiting fetch. A fetch that waits for the disk or the controller cannot return early,
    /// so this returns `None` only at twice the limit.
    pub(crate) fn start_waiting(&self, count: usize) -> Option<WaitingPartitions> {
        let add = |account: &Account| account.waiting_partitions.fetch_add(count, Ordering::Relaxed) + count;
        let total = self.account.as_deref().map_or(0, add);
        let waiting = WaitingPartitions { account: self.account.clone(), count };
        (total <= 2 * MAX_WAITING_PARTITIONS).then_some(waiting)
    }

    /// Charges the memory of an unfinished request, or returns `None` if its principal holds too much.
    pub(crate) fn charge_pending(&self, bytes: usize) -> Option<PendingCharge> {
        let mut charge = PendingCharge::default();
        self.resize_pending(&mut charge, bytes).then_some(charge)
    }

    /// Sets the size of a charge. Returns false if it has grown, and its principal holds too much. A request of less
    /// than one block is not counted, so it always fits.
    pub(super) fn resize_pending(&self, charge: &mut PendingCharge, bytes: usize) -> bool {
        let bytes = if bytes < UNRESERVED_BLOCK_BYTES { 0 } else { bytes };
        if bytes == charge.bytes {
            return true;
        }
        let account = charge.account.get_or_insert_with(|| Arc::clone(self.pending_account()));
        let before = std::mem::replace(&mut charge.bytes, bytes);
        let difference = bytes.wrapping_sub(before);
        let total = account.pending_bytes.fetch_add(difference, Ordering::Relaxed).wrapping_add(difference);
        let reserve = if bytes <= MAX_ORDINARY_REQUEST_BYTES { ORDINARY_RESERVE_BYTES } else { 0 };
        bytes < before || total <= MAX_PENDING_BYTES + reserve || self.account.is_none()
    }

    fn pending_account(&self) -> &Arc<Account> {
        self.account.as_ref().unwrap_or(&self.cluster)
    }

    /// Charges a response that its connection has yet to receive. Returns `None` if a connection that held it would
    /// have to close.
    pub(crate) fn charge_response(&self, bytes: usize) -> Option<ResponseCharge> {
        self.change_responses(bytes);
        let charge = ResponseCharge { memory: self.clone(), bytes };
        (!self.exceeds_response_limit(bytes)).then_some(charge)
    }

    /// Returns whether the principal holds so many unsent responses that it may not keep even a small one.
    pub(crate) fn has_too_many_responses(&self) -> bool {
        let is_over = |account: &Account| account.response_bytes.load(Ordering::Relaxed) > MAX_PRINCIPAL_RESPONSE_BYTES;
        self.account.as_deref().is_some_and(is_over)
    }

    /// Returns whether a connection must close if it has `bytes` of unsent responses, which are already charged.
    fn exceeds_response_limit(&self, bytes: usize) -> bool {
        if bytes > 0 && self.has_too_many_responses() {
            return true;
        }
        bytes > RESPONSE_ALLOWANCE_BYTES
            && self.responses.load(Ordering::Relaxed) > MAX_RESPONSE_MEMORY_BYTES + MAX_KAFKA_MESSAGE_BYTES
            && self.response_bytes_left() == 0
    }

    /// Changes the size of the unsent responses. A decrease is passed as a difference that has wrapped around.
    fn change_responses(&self, difference: usize) {
        self.responses.fetch_add(difference, Ordering::Relaxed);
        let Some(account) = &self.account else { return };
        let before = account.response_bytes.fetch_add(difference, Ordering::Relaxed);
        let excess = account.excess(before.wrapping_add(difference)).wrapping_sub(account.excess(before));
        if excess != 0 {
            self.excess_responses.fetch_add(excess, Ordering::Relaxed);
        }
    }
}

/// One connection's share of the memory budgets.
pub(crate) struct MemoryReservation {
    memory: MemoryBudget,
    reserved: Option<OwnedSemaphorePermit>,
    /// An attempt to reserve more memory. It stays pending until other connections release enough.
    acquiring: Option<AcquireFuture>,
    response_bytes: usize,
    response_files: usize,
    /// The bytes of requests that `reserved` does not cover, as last added to the account.
    unreserved_bytes: usize,
}

type AcquireFuture = Pin<Box<dyn Future<Output = OwnedSemaphorePermit>>>;

impl MemoryReservation {
    /// Grows the reservation to cover `bytes`. Returns `Pending` until the budget has enough memory.
    pub fn poll_reserve(&mut self, bytes: usize, cx: &mut Context<'_>) -> Poll<()> {
        let needed = bytes.saturating_sub(REQUEST_ALLOWANCE_BYTES);
        loop {
            if let Some(acquiring) = &mut self.acquiring {
                let permit = ready!(acquiring.as_mut().poll(cx));
                self.acquiring = None;
                self.add_permit(permit);
            }
            let Some(missing) = needed.checked_sub(self.reserved()).filter(|missing| *missing > 0) else {
                return Poll::Ready(());
            };
            let missing = u32::try_from(missing).unwrap_or(u32::MAX);
            match self.memory.try_acquire(missing) {
                Some(permit) => self.add_permit(permit),
                None => self.acquiring = Some(Box::pin(self.memory.clone().acquire(missing))),
            }
        }
    }

    /// Releases any reserved memory that is not needed to cover `bytes`.
    pub fn shrink_to(&mut self, bytes: usize) {
        let needed = bytes.saturating_sub(REQUEST_ALLOWANCE_BYTES);
        if let Some(reserved) = &mut self.reserved {
            let surplus = reserved.num_permits().saturating_sub(needed);
            drop(reserved.split(surplus));
            if let Some(account) = self.memory.account.as_ref().filter(|_| surplus > 0) {
                account.request_bytes.fetch_sub(surplus, Ordering::Relaxed);
            }
        }
    }

    pub fn is_waiting(&self) -> bool {
        self.acquiring.is_some()
    }

    /// Sets the size of the requests that this connection keeps while it waits. Returns false if it must close, because
    /// it has added to what its principal holds outside the budget, and that is too much.
    pub fn keep_requests(&mut self, bytes: usize) -> bool {
        let Some(account) = &self.memory.account else { return true };
        let unreserved = bytes.saturating_sub(self.reserved()) / UNRESERVED_BLOCK_BYTES * UNRESERVED_BLOCK_BYTES;
        let before = std::mem::replace(&mut self.unreserved_bytes, unreserved);
        if unreserved == before {
            return true;
        }
        let difference = unreserved.wrapping_sub(before);
        let total = account.unreserved_bytes.fetch_add(difference, Ordering::Relaxed).wrapping_add(difference);
        unreserved < before || total <= MAX_UNRESERVED_REQUEST_BYTES
    }

    /// Sets the size of this connection's unsent responses.
    pub fn set_response_bytes(&mut self, bytes: usize) {
        let before = std::mem::replace(&mut self.response_bytes, bytes);
        if bytes != before {
            self.memory.change_responses(bytes.wrapping_sub(before));
        }
    }

    /// Sets the number of files that this connection's unsent responses hold.
    pub fn set_response_files(&mut self, files: usize) {
        let before = std::mem::replace(&mut self.response_files, files);
        self.memory.change_files(files.wrapping_sub(before));
    }

    /// Returns whether this connection has no unsent response, or its share of the budget is not yet exhausted.
    pub fn can_respond(&self) -> bool {
        self.response_bytes == 0 || self.memory.response_bytes_left() > 0
    }

    /// Returns whether the unfinished requests of the principal leave room for several on one connection.
    pub fn can_pipeline(&self) -> bool {
        self.memory.pending_account().pending_bytes.load(Ordering::Relaxed) <= MAX_PENDING_BYTES
    }

    /// Returns whether to close this connection because its unsent responses are large and memory is exhausted, or
    /// because its principal holds too many small ones.
    pub fn exceeds_response_limit(&self) -> bool {
        self.memory.exceeds_response_limit(self.response_bytes)
    }

    fn reserved(&self) -> usize {
        self.reserved.as_ref().map_or(0, OwnedSemaphorePermit::num_permits)
    }

    fn add_permit(&mut self, permit: OwnedSemaphorePermit) {
        if let Some(account) = &self.memory.account {
            account.request_bytes.fetch_add(permit.num_permits(), Ordering::Relaxed);
        }
        match &mut self.reserved {
            Some(reserved) => reserved.merge(permit),
            None => self.reserved = Some(permit),
        }
    }
}

impl Drop for MemoryReservation {
    fn drop(&mut self) {
        self.shrink_to(0);
        self.keep_requests(0);
        self.set_response_bytes(0);
        self.set_response_files(0);
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;

    use tokio::time::timeout;

    use super::*;

    /// Returns whether a reservation can grow to `bytes` of the shared budget within a second.
    async fn reserve(reservation: &mut MemoryReservation, bytes: usize) -> bool {
        let reserve = poll_fn(|cx| reservation.poll_reserve(REQUEST_ALLOWANCE_BYTES + bytes, cx));
        timeout(Duration::from_secs(1), reserve).await.is_ok()
    }

    #[tokio::test(start_paused = true)]
    async fn a_principal_that_waits_for_its_share_leaves_the_rest_to_others() {
        let memory = MemoryBudget::new(1000);
        let [mut holder, mut waiter, mut other] = ["User:eve", "User:eve", "User:bob"]
            .map(|principal| memory.for_owner(&Owner::new(principal)).reservation());
        assert!(reserve(&mut holder, 900).await);
        assert!(!reserve(&mut waiter, 50).await);
        assert!(reserve(&mut other, 90).await);
        drop(holder);
        assert!(reserve(&mut waiter, 50).await);
        assert_eq!(Vec::from_iter(memory.usage().iter().map(|usage| usage.used)), [90, 50]);
    }

    #[test]
    fn the_unread_responses_of_one_principal_neither_block_nor_close_another() {
        let memory = MemoryBudget::new(1);
        let [mut eve, mut bob] = ["User:eve", "User:bob"].map(|name| memory.for_owner(&Owner::new(name)).reservation());
        eve.set_response_bytes(2 * MAX_RESPONSE_MEMORY_BYTES);
        bob.set_response_bytes(2 * RESPONSE_ALLOWANCE_BYTES);
        assert!(!eve.can_respond() && eve.exceeds_response_limit());
        assert!(bob.can_respond() && !bob.exceeds_response_limit());
        drop((eve, bob));
        assert_eq!(memory.excess_responses.load(Ordering::Relaxed), 0);
        assert_eq!(memory.response_bytes_left(), MAX_RESPONSE_MEMORY_BYTES);
    }

    #[test]
    fn the_allowances_of_a_principals_connections_have_a_limited_sum() {
        let memory = MemoryBudget::new(1);
        let connect = |name: &str| memory.for_owner(&Owner::new(name)).reservation();
        let hold_request = |name: &str| {
            let mut connection = connect(name);
            connection.keep_requests(REQUEST_ALLOWANCE_BYTES).then_some(connection)
        };
        let hold_response = |name: &str| {
            let mut connection = connect(name);
            connection.set_response_bytes(RESPONSE_ALLOWANCE_BYTES);
            (!connection.exceeds_response_limit()).then_some(connection)
        };
        let requests: Vec<_> = (0..5_000).filter_map(|_| hold_request("User:eve")).collect();
        let responses: Vec<_> = (0..5_000).filter_map(|_| hold_response("User:eve")).collect();
        assert_eq!(requests.len(), MAX_UNRESERVED_REQUEST_BYTES / REQUEST_ALLOWANCE_BYTES);
        assert_eq!(responses.len(), MAX_PRINCIPAL_RESPONSE_BYTES / RESPONSE_ALLOWANCE_BYTES);
        assert!(hold_request("User:bob").is_some() && hold_response("User:bob").is_some());

        let _idle = connect("User:eve");
        drop((requests, responses));
        assert_eq!(memory.usage(), []);
    }

    #[test]
    fn responses_on_their_way_to_a_connection_have_a_limited_sum() {
        let memory = MemoryBudget::new(1);
        let [eve, bob] = ["User:eve", "User:bob"].map(|name| memory.for_owner(&Owner::new(name)));
        let large: Vec<_> = (0..100).filter_map(|_| eve.charge_response(MAX_KAFKA_MESSAGE_BYTES)).collect();
        assert_eq!(large.len(), MAX_RESPONSE_MEMORY_BYTES / MAX_KAFKA_MESSAGE_BYTES + 1);
        drop(large);

        let small: Vec<_> = (0..5_000).filter_map(|_| eve.charge_response(RESPONSE_ALLOWANCE_BYTES)).collect();
        assert_eq!(small.len(), MAX_PRINCIPAL_RESPONSE_BYTES / RESPONSE_ALLOWANCE_BYTES);
        assert!(bob.charge_response(2 * RESPONSE_ALLOWANCE_BYTES).is_some());
        drop(small);
        assert_eq!(memory.usage(), []);
    }

    #[test]
    fn the_files_of_unsent_responses_are_limited_for_each_principal_and_in_total() {
        let memory = MemoryBudget::new(1);
        memory.limit_files(Some(1_000 * RESPONSE_FILES_DIVISOR), 1);
        let hold_all_files = |budget: &MemoryBudget| {
            let mut connection = budget.reservation();
            while budget.max_fetch_files() > 0 {
                connection.set_response_files(connection.response_files + budget.max_fetch_files());
            }
            connection
        };
        let [eve, bob] = ["User:eve", "User:bob"].map(|name| memory.for_owner(&Owner::new(name)));
        let held = [&eve, &bob, &memory].map(hold_all_files);
        assert_eq!(held.each_ref().map(|connection| connection.response_files), [899, 89, 11]);
        drop(held);

        memory.limit_files(Some(1_000 * RESPONSE_FILES_DIVISOR), 4);
        let waiting = eve.charge_files(100);
        assert_eq!(eve.max_fetch_files(), 100, "each reactor should get a quarter of the rest, at two files a read");
        drop(waiting);
        assert_eq!(memory.usage(), []);
    }

    #[test]
    fn waiting_fetches_are_limited_for_each_principal() {
        let memory = MemoryBudget::new(1);
        let [eve, bob] = ["User:eve", "User:bob"].map(|name| memory.for_owner(&Owner::new(name)));
        let waiting = eve.start_waiting(MAX_WAITING_PARTITIONS);
        assert!(!eve.can_wait(1) && bob.can_wait(1));
        assert!(eve.start_waiting(1).is_some() && eve.start_waiting(MAX_WAITING_PARTITIONS + 1).is_none());
        drop(waiting);
        assert!(eve.can_wait(MAX_WAITING_PARTITIONS));
    }

    #[test]
    fn unfinished_requests_are_limited_for_each_principal() {
        let memory = MemoryBudget::new(1);
        let [eve, bob] = ["User:eve", "User:bob"].map(|name| memory.for_owner(&Owner::new(name)));
        let held = eve.charge_pending(MAX_PENDING_BYTES).unwrap();
        assert!(eve.charge_pending(MAX_ORDINARY_REQUEST_BYTES + 1).is_none());
        let ordinary: Vec<_> = (0..5_000).filter_map(|_| eve.charge_pending(MAX_ORDINARY_REQUEST_BYTES)).collect();
        assert_eq!(ordinary.len(), ORDINARY_RESERVE_BYTES / MAX_ORDINARY_REQUEST_BYTES);
        assert!(eve.charge_pending(UNRESERVED_BLOCK_BYTES).is_none());
        assert!(eve.charge_pending(UNRESERVED_BLOCK_BYTES - 1).is_some());
        assert!(bob.charge_pending(MAX_PENDING_BYTES).is_some());
        drop((held, ordinary));
        assert_eq!(memory.usage(), []);
    }

    #[test]
    fn exhausted_budget_blocks_connections_with_unsent_responses() {
        let memory = MemoryBudget::new(1);
        let (mut large, mut small) = (memory.reservation(), memory.reservation());
        large.set_response_bytes(MAX_RESPONSE_MEMORY_BYTES - 1);
        small.set_response_bytes(1);
        assert_eq!(memory.response_bytes_left(), 0);
        assert!(!large.can_respond() && !small.can_respond());
        assert!(memory.reservation().can_respond(), "a connection with no queued responses should be allowed to send");
        drop(large);
        assert!(small.can_respond());
        small.set_response_bytes(0);
        assert_eq!(memory.response_bytes_left(), MAX_RESPONSE_MEMORY_BYTES);
    }

    #[test]
    fn only_large_responses_far_above_the_budget_close_their_connection() {
        let memory = MemoryBudget::new(1);
        let (mut holder, mut large, mut small) = (memory.reservation(), memory.reservation(), memory.reservation());
        holder.set_response_bytes(MAX_RESPONSE_MEMORY_BYTES);
        large.set_response_bytes(MAX_KAFKA_MESSAGE_BYTES);
        assert!(!large.exceeds_response_limit());
        small.set_response_bytes(RESPONSE_ALLOWANCE_BYTES);
        assert!(large.exceeds_response_limit() && !small.exceeds_response_limit());
    }
}
