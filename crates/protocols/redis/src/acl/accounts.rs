//! The users as connections see them: a client whose user is changed follows the new
//! rules at once; the proxy closes the connections of a user that is removed.

use std::{
    collections::BTreeMap,
    fmt,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
};

use bytes::Bytes;
use infinicache_cache::{PerTenant, Prefix};
use infinicache_host::watch;
use parking_lot::{Mutex, MutexGuard, RwLock, RwLockReadGuard, RwLockWriteGuard};

use super::{
    demand::Demand,
    denials::Denials,
    password_hash::PasswordHash,
    selector::Denied,
    user::{BadRules, User},
    users::{DEFAULT, Users},
};

/// All users, and what they were refused. Clones are handles to the same.
#[derive(Clone, Debug)]
pub struct Accounts(Arc<AllAccounts>);

#[derive(Debug)]
struct AllAccounts {
    default: Arc<Account>,
    by_name: RwLock<ByName>,
    denials: Mutex<Denials>,
    follower: Follower,
    /// The users that a new proxy would start with. Locked after `by_name`.
    configured: Mutex<Users>,
}

/// The listener, once there is one.
#[derive(Default)]
struct Follower(OnceLock<AccountListener>);

/// Callbacks for changes of users.
pub(crate) struct AccountListener {
    /// Receives the tenants and their quotas, before a user can be one of them.
    pub(crate) set_tenants: Box<dyn Fn(PerTenant<Option<u64>>) + Send + Sync>,
    /// Runs after any user has changed.
    pub(crate) changed: Box<dyn Fn() + Send + Sync>,
}

/// A user, whatever becomes of it, as long as it has the same prefix.
#[derive(Debug)]
pub struct Account {
    name: Bytes,
    /// What all that it names is behind.
    prefix: Prefix,
    /// Whether it may do everything: then nothing else is looked at.
    is_unlimited: AtomicBool,
    needs_no_password: AtomicBool,
    /// None once it is removed.
    user: watch::Sender<Option<Arc<User>>>,
}

/// Why a command is not run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Refusal {
    /// There is no such user any more.
    Removed,
    Denied(Denied),
}

impl Default for Accounts {
    fn default() -> Self {
        Self::new(Users::default())
    }
}

impl Accounts {
    pub(crate) fn new(users: Users) -> Self {
        let configured = users.clone();
        let accounts = users.into_iter();
        let accounts = accounts.map(|(name, user)| (name.clone(), Account::new(name, user)));
        let mut by_name: BTreeMap<_, _> = accounts.collect();
        let default = by_name
            .entry(DEFAULT.into())
            .or_insert_with(|| Account::new(DEFAULT.into(), User::unlimited()));
        Self(Arc::new(AllAccounts {
            default: default.clone(),
            by_name: RwLock::new(by_name),
            denials: Mutex::default(),
            follower: Follower::default(),
            configured: Mutex::new(configured),
        }))
    }

    /// Sets the listener, and gives it the current tenants.
    pub(crate) fn listen(&self, listener: AccountListener) {
        let by_name = self.write();
        let _ = self.0.follower.0.set(listener);
        // What is wrong with users is found before they are there.
        self.0.follow(users(&by_name).tenants().unwrap_or_default());
    }

    /// The user whose connections those are that have not authenticated as another. It is never
    /// removed.
    pub fn default_account(&self) -> &Arc<Account> {
        &self.0.default
    }

    /// One who may do everything: a process that knows the pool's secret.
    pub(crate) fn of_peer() -> Arc<Account> {
        Account::new(DEFAULT.into(), User::unlimited())
    }

    /// The user that this name and password authenticate.
    pub(crate) fn authenticate(&self, name: &[u8], password: &[u8]) -> Option<Arc<Account>> {
        // This takes the most time, so it is done whether there is such a user or not.
        let password = PasswordHash::of(password);
        let account = self.read().get(name).cloned()?;
        let user = account.user()?;
        user.authenticates(&password).then_some(account)
    }

    /// The user of a name.
    pub(crate) fn user(&self, name: &[u8]) -> Option<Arc<User>> {
        self.read().get(name)?.user()
    }

    /// The user of a name that authenticates itself by other means.
    pub(crate) fn known_by_name(&self, name: &[u8]) -> Option<Arc<Account>> {
        let account = self.read().get(name).cloned()?;
        account.user()?.is_on().then_some(account)
    }

    /// All users as they are now.
    pub(crate) fn users(&self) -> Users {
        users(&self.read())
    }

    /// Changes a user, who is new if there is none of this name.
    ///
    /// # Errors
    ///
    /// If one of the rules cannot be applied; nothing has changed then.
    pub(crate) fn change(&self, name: &[u8], rules: &[Bytes]) -> Result<(), BadRules> {
        let mut by_name = self.write();
        let before = by_name.get(name).and_then(|account| account.user());
        let before = before.unwrap_or_default();
        let user = before.with(rules)?;
        if user.tenancy() != before.tenancy() {
            let changed = (Bytes::copy_from_slice(name), user.clone());
            let all = users(&by_name)
                .into_iter()
                .chain([changed])
                .collect::<Users>();
            let rule = user.tenancy().describe().next().unwrap_or_default();
            let tenants = all
                .tenants()
                .map_err(|error| BadRules::Rule(rule.into(), error))?;
            self.0.follow(tenants);
        }
        enter(&mut by_name, Bytes::copy_from_slice(name), user);
        self.0.announce();
        Ok(())
    }

    /// Gives the user `default` this password, and no other.
    pub(crate) fn set_default_password(&self, password: &[u8]) {
        let _lock = self.write();
        let before = self.0.default.user().unwrap_or_default();
        let user = (*before).clone().with_password(password);
        self.0.default.become_user(Some(user));
        let default = User::unlimited().with_password(password);
        *self.0.configured() = Users::from_iter([(DEFAULT.into(), default)]);
        self.0.announce();
    }

    /// Removes users but `default`; how many there were.
    pub(crate) fn remove(&self, names: &[Bytes]) -> usize {
        let mut by_name = self.write();
        let names = names.iter().filter(|name| ***name != *DEFAULT);
        let removed: Vec<_> = names.filter_map(|name| by_name.remove(name)).collect();
        if removed.iter().any(|account| !account.prefix.is_empty()) {
            self.0.follow(users(&by_name).tenants().unwrap_or_default());
        }
        removed.iter().for_each(|account| account.become_user(None));
        self.0.announce();
        removed.len()
    }

    /// There are these users from now on, and no others.
    pub(crate) fn replace(&self, users: Users) {
        let mut by_name = self.write();
        // What is wrong with users is found when they are read.
        self.0.follow(users.tenants().unwrap_or_default());
        *self.0.configured() = users.clone();
        let mut before = std::mem::take(&mut *by_name);
        for (name, user) in users {
            if let Some(account) = before.remove(&name) {
                by_name.insert(name.clone(), account);
            }
            enter(&mut by_name, name, user);
        }
        before.into_values().for_each(|it| it.become_user(None));
        self.0.announce();
    }

    /// Returns the users that a new proxy would start with.
    pub(crate) fn configured(&self) -> Users {
        self.0.configured().clone()
    }

    /// Records that a new proxy would start with `users`, which have been saved.
    pub(crate) fn set_configured(&self, users: Users) {
        *self.0.configured() = users;
        self.0.announce();
    }

    /// What was refused lately.
    pub(crate) fn denials(&self) -> MutexGuard<'_, Denials> {
        let denials = self.0.denials.lock();
        denials
    }

    fn read(&self) -> RwLockReadGuard<'_, ByName> {
        let by_name = self.0.by_name.read();
        by_name
    }

    fn write(&self) -> RwLockWriteGuard<'_, ByName> {
        let by_name = self.0.by_name.write();
        by_name
    }
}

type ByName = BTreeMap<Bytes, Arc<Account>>;

fn users(by_name: &ByName) -> Users {
    let users = by_name.iter();
    let users = users.filter_map(|(name, it)| Some((name.clone(), (*it.user()?).clone())));
    users.collect()
}

/// The user of a name is this one from now on. With another prefix it is another account: what
/// clients have begun under the one before ends with their connections.
fn enter(by_name: &mut ByName, name: Bytes, user: User) {
    match by_name.get(&name) {
        Some(account) if account.prefix == user.tenancy().prefix => {
            account.become_user(Some(user));
        }
        _ => {
            let before = by_name.insert(name.clone(), Account::new(name, user));
            if let Some(before) = before {
                before.become_user(None);
            }
        }
    }
}

impl AllAccounts {
    fn follow(&self, tenants: PerTenant<Option<u64>>) {
        if let Some(listener) = self.follower.0.get() {
            (listener.set_tenants)(tenants);
        }
    }

    fn configured(&self) -> MutexGuard<'_, Users> {
        self.configured.lock()
    }

    fn announce(&self) {
        if let Some(listener) = self.follower.0.get() {
            (listener.changed)();
        }
    }
}

impl fmt::Debug for Follower {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Follower({})", self.0.get().is_some())
    }
}

impl Account {
    fn new(name: Bytes, user: User) -> Arc<Self> {
        let account = Self {
            name,
            prefix: user.tenancy().prefix.clone(),
            is_unlimited: AtomicBool::new(false),
            needs_no_password: AtomicBool::new(false),
            user: watch::Sender::new(None),
        };
        account.become_user(Some(user));
        Arc::new(account)
    }

    fn become_user(&self, user: Option<User>) {
        let is = |what: fn(&User) -> bool| user.as_ref().is_some_and(what);
        self.is_unlimited
            .store(is(User::may_do_everything), Relaxed);
        self.needs_no_password
            .store(is(User::needs_no_password), Relaxed);
        self.user.send_replace(user.map(Arc::new));
    }

    /// The name of the user.
    pub(crate) fn name(&self) -> &Bytes {
        &self.name
    }

    /// What all that it names is behind.
    pub(crate) fn prefix(&self) -> &Prefix {
        &self.prefix
    }

    /// Whether it authenticates without a password.
    pub fn needs_no_password(&self) -> bool {
        self.needs_no_password.load(Relaxed)
    }

    /// Whether any password will do, if it is on.
    pub(crate) fn is_open(&self) -> bool {
        self.user().is_some_and(|user| user.is_open())
    }

    fn user(&self) -> Option<Arc<User>> {
        self.user.borrow()
    }

    /// Whether the user may call what `args` call.
    ///
    /// # Errors
    ///
    /// Why not.
    pub(crate) fn may(&self, args: &[Bytes]) -> Result<(), Refusal> {
        if self.is_unlimited.load(Relaxed) {
            return Ok(());
        }
        let user = self.user().ok_or(Refusal::Removed)?;
        may(&user, args).map_err(Refusal::Denied)
    }

    /// Completes once the user may not call what `args` call any more.
    pub(crate) async fn until_denied(&self, args: &[Bytes]) {
        let is_denied = |user: &Option<Arc<User>>| {
            let is_allowed = |user: &Arc<User>| may(user, args).is_ok();
            !user.as_ref().is_some_and(is_allowed)
        };
        // The sender is this account's.
        let _ = self.user.subscribe().wait_for(is_denied).await;
    }

    /// Returns whether the user has been deleted, or given another prefix.
    pub(crate) fn is_removed(&self) -> bool {
        self.user().is_none()
    }
}

fn may(user: &User, args: &[Bytes]) -> Result<(), Denied> {
    let demand = Demand::of(args).ok_or(Denied::Command)?;
    user.may(&demand)
}
