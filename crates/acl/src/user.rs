//! [`User`]: a name, passwords, and what its clients may do.

use bytes::Bytes;
use dstore_resp::{CommandId, CommandSpec, DatabaseCount, Reply};
use sha2::{Digest, Sha256};

use crate::databases::Databases;
use crate::denied::Denied;
use crate::modifiers::{RuleError, merge_selectors};
use crate::selector::Selector;

/// Separates the modifiers in [`User::record`]. No modifier contains it.
const SEPARATOR: u8 = b'\n';

/// The SHA-256 of a password.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct PasswordHash([u8; 32]);

impl std::fmt::Debug for PasswordHash {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("PasswordHash(..)")
    }
}

impl PasswordHash {
    /// Hashes a password.
    pub fn of(password: &[u8]) -> PasswordHash {
        PasswordHash(Sha256::digest(password).into())
    }

    /// Reads 64 lowercase hexadecimal digits.
    pub fn parse(text: &[u8]) -> Option<PasswordHash> {
        let mut hash = [0; 32];
        hex::decode_to_slice(text, &mut hash).ok()?;
        (!text.iter().any(u8::is_ascii_uppercase)).then_some(PasswordHash(hash))
    }

    /// The hash as hexadecimal digits.
    pub fn text(self) -> String {
        hex::encode(self.0)
    }

    /// Compares in a time that does not tell how much is the same.
    fn is(self, other: PasswordHash) -> bool {
        let differs = self.0.iter().zip(other.0).fold(0, |differs, (ours, theirs)| {
            // Without `black_box` the compiler could stop at the first difference.
            std::hint::black_box(differs | (ours ^ theirs))
        });
        differs == 0
    }
}

/// A user. A new one is off, has no password and may do nothing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct User {
    name: Bytes,
    is_on: bool,
    /// Every password is accepted; there are none.
    takes_any_password: bool,
    /// Redis's `sanitize-payload` or `skip-sanitize-payload`, if given. It changes nothing: payloads of RESTORE are always checked.
    sanitizes: Option<bool>,
    passwords: Vec<PasswordHash>,
    root: Selector,
    /// Further selectors. A request is allowed if any of them, or `root`, allows all of it.
    selectors: Vec<Selector>,
    /// Whether a selector allows everything.
    is_unrestricted: bool,
}

impl User {
    /// A new user.
    pub fn new(name: Bytes) -> User {
        User {
            name,
            is_on: false,
            takes_any_password: false,
            sanitizes: None,
            passwords: Vec::new(),
            root: Selector::default(),
            selectors: Vec::new(),
            is_unrestricted: false,
        }
    }

    /// The user `default` as long as nobody has changed it: it may do everything. Clients are this user before they authenticate.
    pub fn default_user(password: Option<PasswordHash>) -> User {
        let mut user = User::new(Bytes::from_static(b"default"));
        (user.is_on, user.takes_any_password, user.passwords) =
            (true, password.is_none(), password.into_iter().collect());
        for modifier in [&b"allkeys"[..], b"allchannels", b"allcommands"] {
            user.root.apply(modifier).expect("these are known");
        }
        user.is_unrestricted = true;
        user
    }

    /// Its name.
    pub fn name(&self) -> &Bytes {
        &self.name
    }

    /// The hashes of the user's passwords.
    pub fn passwords(&self) -> &[PasswordHash] {
        &self.passwords
    }

    /// Whether the user is switched on.
    pub fn is_on(&self) -> bool {
        self.is_on
    }

    /// Whether clients are this user without giving a password.
    pub fn is_open(&self) -> bool {
        self.is_on && self.takes_any_password
    }

    /// Whether it accepts every password.
    pub fn takes_any_password(&self) -> bool {
        self.takes_any_password
    }

    /// Whether a client with this password may become this user.
    pub fn accepts(&self, password: &[u8]) -> bool {
        self.accepts_hash(PasswordHash::of(password))
    }

    /// The same for the hash of a password.
    pub fn accepts_hash(&self, given: PasswordHash) -> bool {
        let knows = self.passwords.iter().fold(false, |knows, known| knows | known.is(given));
        self.is_on && (self.takes_any_password || knows)
    }

    /// Applies the arguments of ACL SETUSER, all or none. With `all_channels`, `reset` and new selectors begin with all channels, as the
    /// setting `acl-pubsub-default` of Redis can say.
    ///
    /// # Errors
    /// Redis's text, without `ERR`.
    pub fn apply_all(&mut self, modifiers: &[Bytes], all_channels: bool) -> Result<(), String> {
        let merged = merge_selectors(modifiers).map_err(|start| {
            format!("Unmatched parenthesis in acl selector starting at '{}'.", String::from_utf8_lossy(start))
        })?;
        let mut changed = self.clone();
        for modifier in merged {
            changed.apply_one(&modifier, all_channels).map_err(|error| {
                format!("Error in ACL SETUSER modifier '{}': {error}", String::from_utf8_lossy(&modifier))
            })?;
        }
        *self = changed;
        Ok(())
    }

    /// Applies one modifier.
    ///
    /// # Errors
    /// If it makes no sense. Then nothing changes.
    pub fn apply(&mut self, modifier: &[u8]) -> Result<(), RuleError> {
        self.apply_one(modifier, false)
    }

    fn apply_one(&mut self, modifier: &[u8], all_channels: bool) -> Result<(), RuleError> {
        match modifier.to_ascii_lowercase().as_slice() {
            b"" => {}
            b"on" => self.is_on = true,
            b"off" => self.is_on = false,
            b"sanitize-payload" => self.sanitizes = Some(true),
            b"skip-sanitize-payload" => self.sanitizes = Some(false),
            b"nopass" => (self.takes_any_password, self.passwords) = (true, Vec::new()),
            b"resetpass" => (self.takes_any_password, self.passwords) = (false, Vec::new()),
            b"clearselectors" => self.selectors.clear(),
            b"reset" => {
                let root = Selector::new(all_channels);
                *self = User { sanitizes: Some(true), root, ..User::new(self.name.clone()) };
            }
            _ => match modifier {
                [b'>', password @ ..] => self.add_password(PasswordHash::of(password)),
                [b'#', hash @ ..] => self.add_password(PasswordHash::parse(hash).ok_or(RuleError::Hash)?),
                [b'<', password @ ..] => self.remove_password(PasswordHash::of(password))?,
                [b'!', hash @ ..] => self.remove_password(PasswordHash::parse(hash).ok_or(RuleError::Hash)?)?,
                [b'(', inner @ .., b')'] => {
                    let mut selector = Selector::new(all_channels);
                    let words = inner.split(|byte| byte.is_ascii_whitespace());
                    words.filter(|word| !word.is_empty()).try_for_each(|word| selector.apply(word))?;
                    self.selectors.push(selector);
                }
                _ => self.root.apply(modifier)?,
            },
        }
        let is_unrestricted = self.all_selectors().any(Selector::is_unrestricted);
        self.is_unrestricted = is_unrestricted;
        Ok(())
    }

    fn add_password(&mut self, hash: PasswordHash) {
        self.takes_any_password = false;
        if !self.passwords.contains(&hash) {
            self.passwords.push(hash);
        }
    }

    fn remove_password(&mut self, hash: PasswordHash) -> Result<(), RuleError> {
        let at = self.passwords.iter().position(|known| *known == hash).ok_or(RuleError::NoSuchPassword)?;
        self.passwords.remove(at);
        Ok(())
    }

    fn all_selectors(&self) -> impl Iterator<Item = &Selector> {
        std::iter::once(&self.root).chain(&self.selectors)
    }

    /// Whether it may do everything.
    pub fn is_unrestricted(&self) -> bool {
        self.is_unrestricted
    }

    /// How many databases the user's cluster has.
    pub fn database_count(&self) -> DatabaseCount {
        self.root.database_count()
    }

    /// The same user in a cluster with `count` databases. A rule `db=` that lacks one of them does not allow FLUSHALL.
    #[must_use]
    pub fn with_database_count(mut self, count: DatabaseCount) -> User {
        for selector in self.selectors.iter_mut().chain([&mut self.root]) {
            selector.set_database_count(count);
        }
        self
    }

    /// Whether one of its selectors has a rule `db=` or `resetdbs`. Only then do its descriptions mention databases.
    fn has_database_rules(&self) -> bool {
        self.all_selectors().any(|selector| *selector.databases() != Databases::All)
    }

    /// Whether it may run a request, whose row in the command table is `spec`, on a connection that has selected the database `db`.
    ///
    /// # Errors
    /// What it lacks the right for.
    #[inline]
    pub fn check(&self, spec: &CommandSpec, args: &[Bytes], db: u8) -> Result<(), Denied> {
        if self.is_unrestricted { Ok(()) } else { self.check_selectors(spec, args, db) }
    }

    /// Whether neither [`User::check`] nor [`User::refuses_options`] objects to a request.
    pub fn allows(&self, spec: &CommandSpec, args: &[Bytes], db: u8) -> bool {
        self.check(spec, args, db).is_ok() && self.refuses_options(spec, args, db).is_none()
    }

    fn check_selectors(&self, spec: &CommandSpec, args: &[Bytes], db: u8) -> Result<(), Denied> {
        let mut furthest = Denied::Database(0);
        for selector in self.all_selectors() {
            match selector.check(spec, args, db) {
                Ok(()) => return Ok(()),
                Err(denied) => furthest = furthest.max(denied),
            }
        }
        Err(furthest)
    }

    /// Whether a request may read a key that it does not name. One selector must allow both.
    pub fn may_read_key(&self, spec: &CommandSpec, args: &[Bytes], db: u8, key: &[u8]) -> bool {
        self.all_selectors().any(|selector| selector.reads_key(key) && selector.check(spec, args, db).is_ok())
    }

    /// Whether a request may read and write a key that it does not name.
    pub fn owns_key(&self, spec: &CommandSpec, args: &[Bytes], db: u8, key: &[u8]) -> bool {
        self.allowing(spec, args, db).any(|selector| selector.owns_key(key))
    }

    /// Whether it may learn the name of a key, because it has some right on that key. `db` is none if the key's database is not known.
    pub fn may_know_key(&self, db: Option<u8>, key: &[u8]) -> bool {
        let has_database = |selector: &Selector| db.is_none_or(|db| selector.databases().has(db));
        self.all_selectors().any(|selector| has_database(selector) && selector.knows_key(key))
    }

    /// Whether its patterns let it read all keys of a database.
    pub fn reads_all_keys(&self, db: u8) -> bool {
        self.all_selectors().any(|selector| selector.databases().has(db) && selector.reads_all_keys())
    }

    /// The patterns of the keys that it may read with a command in `db`; none if that is all keys.
    pub fn readable_patterns(&self, spec: &CommandSpec, db: u8) -> Option<Vec<Bytes>> {
        let patterns: Option<Vec<_>> =
            self.all_selectors().map(|selector| selector.readable_patterns(spec, db)).collect();
        patterns.map(|patterns| patterns.concat())
    }

    /// Whether a request may read and write all keys with these prefixes.
    pub fn owns_prefixes(&self, spec: &CommandSpec, args: &[Bytes], db: u8, prefixes: &[Bytes]) -> bool {
        self.allowing(spec, args, db).any(|selector| prefixes.iter().all(|prefix| selector.owns_prefix(prefix)))
    }

    /// Whether a request may read all keys with this prefix.
    pub fn reads_prefix(&self, spec: &CommandSpec, args: &[Bytes], db: u8, prefix: &Bytes) -> bool {
        self.allowing(spec, args, db).any(|selector| selector.reads_prefix(prefix))
    }

    /// Whether a request may read some key with this prefix.
    pub fn reads_within(&self, spec: &CommandSpec, args: &[Bytes], db: u8, prefix: &[u8]) -> bool {
        self.allowing(spec, args, db).any(|selector| selector.reads_within(prefix))
    }

    /// The selectors that allow a request.
    fn allowing(&self, spec: &CommandSpec, args: &[Bytes], db: u8) -> impl Iterator<Item = &Selector> {
        self.all_selectors().filter(move |selector| selector.check(spec, args, db).is_ok())
    }

    /// The error reply for a request that may read any key of `db`, if this user may not: RANDOMKEY, or a SORT with such an option.
    /// Ask after [`User::check`].
    pub fn refuses_options(&self, spec: &CommandSpec, args: &[Bytes], db: u8) -> Option<Reply> {
        if self.is_unrestricted {
            return None;
        }
        if spec.id == CommandId::RandomKey && !self.reads_all_keys(db) {
            return Some(Reply::error("NOPERM RANDOMKEY may name any key, and this user may not read all of them"));
        }
        let option = spec.option_with_any_key(args)?;
        (!self.allowing(spec, args, db).any(Selector::reads_all_keys))
            .then(|| Reply::error(format!("ERR {option} option of SORT denied due to insufficient ACL permissions.")))
    }

    /// The commands that the rules of a selector allow in Redis 8, but not here.
    pub fn commands_only_in_redis(&self) -> impl Iterator<Item = &'static CommandSpec> {
        let commands = CommandSpec::all().iter().filter(|spec| !spec.is_container());
        commands.filter(|spec| self.all_selectors().any(|selector| selector.grants().allows_only_in_redis(spec.id)))
    }

    /// Whether it may run this request and read all keys of all databases, whatever their names.
    pub fn may_read_all(&self, spec: &CommandSpec, args: &[Bytes]) -> bool {
        self.is_unrestricted || self.allowing_everywhere(spec, args).any(Selector::reads_all_keys)
    }

    /// Whether it may run this request and SET all keys of all databases, whatever their names.
    pub fn may_write_all(&self, spec: &CommandSpec, args: &[Bytes]) -> bool {
        self.allowing_everywhere(spec, args).any(Selector::writes_all_keys)
    }

    /// The selectors that allow a request in every database.
    fn allowing_everywhere(&self, spec: &CommandSpec, args: &[Bytes]) -> impl Iterator<Item = &Selector> {
        self.all_selectors()
            .filter(move |selector| selector.has_all_databases() && selector.check(spec, args, 0).is_ok())
    }

    /// Whether it may listen to a channel, or to a pattern of channels.
    pub fn may_listen(&self, name: &[u8], is_pattern: bool) -> bool {
        self.all_selectors().any(|selector| selector.allows_channel(name, is_pattern))
    }

    /// The modifiers that make this user of a new one. Each selector is one modifier.
    fn modifiers(&self) -> Vec<Vec<u8>> {
        let mut modifiers: Vec<Vec<u8>> = self.flags().map(|flag| flag.as_bytes().to_vec()).collect();
        modifiers.extend(self.passwords.iter().map(|hash| format!("#{}", hash.text()).into_bytes()));
        let with_databases = self.has_database_rules();
        modifiers.extend(self.root.text(with_databases).split(|byte| *byte == b' ').map(<[u8]>::to_vec));
        modifiers
            .extend(self.selectors.iter().map(|selector| [b"(", &selector.text(with_databases)[..], b")"].concat()));
        modifiers
    }

    fn flags(&self) -> impl Iterator<Item = &'static str> {
        let sanitizes = self.sanitizes.map(|on| if on { "sanitize-payload" } else { "skip-sanitize-payload" });
        let on = if self.is_on { "on" } else { "off" };
        std::iter::once(on).chain(self.takes_any_password.then_some("nopass")).chain(sanitizes)
    }

    /// The user as a line of ACL LIST and of an ACL file.
    pub fn line(&self) -> Bytes {
        [&b"user "[..], &self.name, b" ", &self.modifiers().join(&b' ')].concat().into()
    }

    /// The user as it is stored.
    pub fn record(&self) -> Bytes {
        self.modifiers().join(&SEPARATOR).into()
    }

    /// Reads what [`User::record`] gave. A later version may know more commands than this one: rules about them are ignored. If anything
    /// else is wrong, the user may do nothing.
    pub fn from_record(name: Bytes, record: &[u8]) -> User {
        let mut user = User::new(name);
        for modifier in record.split(|byte| *byte == SEPARATOR) {
            if !matches!(user.apply(modifier), Ok(()) | Err(RuleError::Unknown)) {
                return User::new(user.name);
            }
        }
        user
    }

    /// The reply of ACL GETUSER.
    pub fn describe(&self) -> Reply {
        let text = Reply::bulk_static;
        let hashes = self.passwords.iter().map(|hash| Reply::Bulk(hash.text().into())).collect();
        let mut fields = vec![
            (text("flags"), Reply::Set(self.flags().map(text).collect())),
            (text("passwords"), Reply::Array(hashes)),
        ];
        let with_databases = self.has_database_rules();
        fields.extend(describe(&self.root, with_databases));
        let selectors = self.selectors.iter().map(|selector| Reply::Map(describe(selector, with_databases)));
        fields.push((text("selectors"), Reply::Array(selectors.collect())));
        Reply::Map(fields)
    }
}

fn describe(selector: &Selector, with_databases: bool) -> Vec<(Reply, Reply)> {
    let field = |name, value: Vec<u8>| (Reply::bulk_static(name), Reply::Bulk(value.into()));
    let mut fields = vec![
        field("commands", selector.commands_text()),
        field("keys", selector.keys_text()),
        field("channels", selector.channels_text()),
    ];
    fields.extend(with_databases.then(|| field("databases", selector.databases().text().into_bytes())));
    fields
}
