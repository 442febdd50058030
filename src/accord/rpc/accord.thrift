// The wire between judicators and everybody else: executors, gateways, other judicators.
//
// Protocol: strict binary in a framed transport. A frame has at most 8 MiB; a request at most 65,536
// elements (fields, list elements, map entries), 64 KiB in one string and 1 MiB in one binary. The
// sequence number of a message is echoed by its answer, and a client checks it. One connection
// carries one call at a time; it may be idle for ever once it has carried one.
//
// Whatever a foreign client needs for ping, cancel, report, executors, blobs and live output is
// typed here. A `binary` field named `task`, `query` or `page`, and what the calls of batches take and
// give as `binary`, holds a whole document, which is a msgpack map by field name: the structs NewTask,
// Task, TaskQuery, TaskPage, NewBatch, Batch, BatchQuery, BatchPage and BatchView of accord.core. Program
// output is always `binary`.
//
// What is empty, zero, false or not set may be left out. What is required is marked so: a message
// without it is answered by a Fault of code "invalid". Times are seconds since the epoch, by the
// store's clock; durations are seconds; sizes are bytes.
//
// Each app may add a service in a file of its own. All are served on one port, without multiplexing.

namespace * accord

/** What a replica in progress is at. */
enum Phase { FETCHING = 1, COMPILING = 2, RUNNING = 3, CHECKING = 4 }

/** What a program did. */
enum Verdict {
  OK = 1, COMPILE_ERROR = 2, RUNTIME_ERROR = 3, WRONG_ANSWER = 4, FORMAT_ERROR = 5,
  TIME_LIMIT = 6, MEMORY_LIMIT = 7, OUTPUT_LIMIT = 8, DISK_LIMIT = 9
}

/** What became of a replica as a run; stands in task documents, by its name in lower case. */
enum Outcome {
  SUCCESS = 1, CLIENT_ERROR = 2, NO_REPLY = 3, COULDNT_SEND = 4, DIDNT_NEED = 5,
  VALIDATE_ERROR = 6, ABORTED = 7, DETACHED = 8, RETRIED = 9
}

/** Why the infrastructure failed a replica. */
enum ErrorClass {
  NETWORK_FAIL = 1, INTERNAL_FAIL = 2, RESOURCE_FAIL = 3, LOST = 4, BAD_INPUT = 5, CHECKER_FAIL = 6
}

/** What a user sees of a task. */
enum Status {
  PENDING = 1, COMPILING = 2, RUNNING = 3, VALIDATING = 4, RETRYING = 5, CANCELLING = 6,
  SUCCESS = 7, COMPILE_FAILED = 8, RUN_FAILED = 9, WRONG_ANSWER = 10, FORMAT_ERROR = 11,
  FAILED = 12, CANCELLED = 13
}

/** Whether work is sent to an executor. */
enum ExecutorState { ONLINE = 1, DRAINING = 2, QUARANTINED = 3, LOST = 4 }

/** What a token may do; each includes the ones after it. */
enum Role { ADMIN = 1, SUBMITTER = 2, READER = 3, TEACHER = 4 }

/** A fact of a fault: at most one of these is set. */
struct Fact {
  1: optional string text
  2: optional i64 whole
  3: optional double real
}

/** The one error that every call may raise. */
exception Fault {
  /** Stable; docs/reference/errors.md lists them all. */
  1: required string code
  /** For a person: what is the case, and what to do next. */
  2: required string message
  3: optional map<string, Fact> fields
}

/** A judicator's sign of life. */
struct JudicatorStatus {
  1: required string name
  2: required string version
  3: required double now
  4: required bool leader
  5: optional string address
  /** Of the leader: the number of its term. */
  6: optional i64 term
  /** Seconds by which the clock of its machine is ahead of the store's time. */
  7: optional double clock_offset
  /** Why it could not be asked; the rest is then what others know of it. */
  8: optional string error
  /** Bytes that are free on the disk that holds its data, */
  10: optional i64 disk_free
  /** and all of it. */
  11: optional i64 disk_size
}

/** The whole in numbers. */
struct ClusterStats {
  /** By status. */
  1: optional map<string, i64> tasks
  /** Tasks that can be sent, by what they need. */
  2: optional map<string, i64> pending
  /** By state. */
  3: optional map<string, i64> executors
  /** Of the executors that are online. */
  4: optional i64 slots
}

/** A server below the judicators. */
struct ServerStatus {
  /** etcd or mongodb. */
  1: required string kind
  /** Its node's name. */
  2: required string name
  3: required string address
  /** leader, primary, secondary, unreachable and so on. */
  4: required string state
  5: required bool healthy
  6: required bool voting
  7: required bool leader
  8: optional string version
  /** Behind the one that leads: of MongoDB in seconds, of etcd in entries of its log. */
  9: optional double lag
}

/** A judicator that is registered. */
struct RegisteredJudicator {
  1: required string name
  /** host:port of its Thrift service. */
  2: required string address
}

/** A node asks for a certificate. */
struct CertificateRequest {
  /** judicator, executor or gateway. */
  1: required string role
  2: required string name
  /** A signing request (PKCS #10, as PEM). */
  3: required binary csr
  /** Names and addresses by which others reach it, where it is a judicator. */
  4: optional list<string> hosts
  /** A join token; not set: the certificate by which it calls is to be renewed. */
  5: optional string token
}

/** What it is given, each as PEM. */
struct NodeCredentials {
  1: required binary certificate
  /** The certificates of the cluster's authority. */
  2: required binary ca_certificates
  /** The authority's keys, for a judicator. */
  3: optional binary ca_keys
  /** host:port of etcd's members, for a judicator or gateway. */
  4: optional list<string> etcd
}

/** Some bytes: here in `data`, or (not set) in the blob of that digest. */
struct Content {
  /** SHA-256 in 64 lower-case hexadecimal digits. */
  1: required string digest
  2: required i64 size
  3: optional binary data
}

/** What one step did. Exactly one of exit_code and signal is set once it has run. */
struct StepResult {
  1: optional i32 exit_code
  2: optional i32 signal
  3: optional double wall_time
  4: optional double cpu_time
  5: optional i64 peak_memory
  6: optional i32 processes
  /** The name of the limit that was hit, a field of a step's limits. */
  7: optional string limit
  /** Not set: nothing was printed. */
  8: optional Content stdout
  9: optional Content stderr
  10: optional bool stdout_truncated
  11: optional bool stderr_truncated
  /** Of a compile step: taken from an earlier run of the same step for the same user. */
  12: optional bool cached
  /** Bytes that its processes wrote, wherever to. */
  13: optional i64 bytes_written
  /** The exception that ended a Python program: a msgpack ExceptionInfo of accord.core. */
  14: optional binary exception_info
}

/** What a check found amiss with an output. */
struct Feedback {
  /** The type of the check. */
  1: required string check
  2: required string message
  3: optional string location
  4: optional string expected
  5: optional string actual
}

/** The end of a replica that the box ran to a verdict, whichever. */
struct Result {
  1: required Verdict verdict
  2: optional StepResult compile
  3: optional StepResult execute
  /** Output files by relative path. */
  4: optional map<string, Content> output_files
  5: optional list<string> dropped_output_files
  /** Why the verdict is WRONG_ANSWER or FORMAT_ERROR. */
  6: optional Feedback feedback
  /** What became of each case: a msgpack list of CaseResult of accord.core. */
  7: optional binary cases
  /** Seconds that went by on the executor before the first program: for the box and its files. */
  8: optional double fetch_time
  /** The points, where the tests lie apart from the task. */
  9: optional double points
  /** A msgpack document of SpilledCases of accord.core. */
  10: optional binary spilled_cases
}

/** The end of a replica that could not be run. */
struct Failure {
  1: required ErrorClass error_class
  2: required string message
  3: optional bool started
}

/** A replica of a task. */
struct ReplicaRef {
  1: required string task
  2: required i32 number
}

/**
 * The end of a replica; repeated until ReportResponse.acknowledged names it. Neither result nor failure: it was
 * killed on request and its box is empty (killed), or is handed back before it began (not started).
 */
struct FinishedReplica {
  1: required string task
  2: required i32 number
  /** The registration of its assignment. */
  3: required string registration
  4: optional Result result
  5: optional Failure failure
  6: optional bool killed
  7: required bool started
}

/** A replica that an executor knows of: waiting, running, or not yet acknowledged. */
struct HeldReplica {
  1: required string task
  2: required i32 number
  3: required string registration
  4: optional Phase phase
}

/** A piece of live output. `stream`: stdout, stderr, compile_stdout or compile_stderr. */
struct Chunk {
  1: required string task
  2: required i32 number
  3: required string stream
  4: required i64 offset
  5: required binary data
}

/** An executor's isolation level, and why it is not stronger. */
struct Isolation {
  1: required string level
  2: optional string reason
  /** Self-tests by name: "blocked", or "not run: " and why. */
  3: optional map<string, string> checks
}

/** What an executor says of itself when it registers. */
struct ExecutorInfo {
  1: required string name
  2: required string instance_key
  3: required string registration
  4: optional string owner
  5: optional string address
  6: optional list<string> tags
  /** Preset name to the version that its probe printed; others of a preset are NAME@WHICH. */
  7: optional map<string, string> languages
  8: optional string os
  9: optional string cpu
  10: required i32 cores
  11: optional i64 memory
  12: required i32 slots
  13: required Isolation isolation
  14: optional string version
  /** How fast one of its cores is; a typical one is 1. */
  15: optional double benchmark
  /** Whether tasks that ask for the network get it there. */
  16: optional bool network
  /** Whether it belongs to a stranger; what an executor says of this does not count. */
  17: optional bool is_public
}

/** How an executor stands with one class of tasks. */
struct Standing {
  1: required string task_class
  2: optional i64 consecutive_valid
  3: optional i64 confirmed_results
  4: optional i64 invalid_results
  5: optional double error_rate
  /** Mean seconds from sending to the report. */
  6: optional double turnaround
  /** Replicas that it may begin today, on all slots. */
  7: optional i64 quota
  8: optional i64 sent_today
  /** Infrastructure failures in a row. */
  9: optional i64 failures
  10: optional double quarantined_until
  11: optional double suspended_until
  12: optional bool trusted
  13: optional double credit
  /** Why it gets no work of the class, or but one task. */
  14: optional string note
}

/** What was granted, by name. */
struct Credit {
  1: required map<string, double> users
  2: required map<string, double> owners
}

/** An executor as the judicators know it. */
struct Executor {
  1: required ExecutorInfo info
  2: required ExecutorState state
  3: optional double registered
  4: optional double last_report
  /** Quarantined by a person: it stays so when it comes back. */
  5: optional bool manually_quarantined
  8: optional list<Standing> standings
  /** It was drained before it stopped. Lists leave it out. */
  10: optional bool departed
}

/** One call of an executor. A push has neither wait nor vacancy; a poll names all it holds. */
struct Report {
  1: required string executor
  2: required string registration
  /** Rises with every call of the same kind in a registration. */
  3: required i64 sequence
  4: required bool poll
  /** First in a registration, and after a Fault of code "not_registered". */
  5: optional ExecutorInfo hello
  6: optional list<FinishedReplica> finished
  7: optional list<HeldReplica> progress
  8: optional list<Chunk> output
  9: optional list<HeldReplica> held_replicas
  10: optional i32 vacant
  11: optional double wait
  12: optional bool draining
  /** Bytes of memory that there is room for in all; not set: as much as goes with the vacant slots. */
  13: optional i64 memory
}

/** A replica to run. Its document carries blobs by digest: fetch them by read_blob. */
struct Assignment {
  1: required binary task
  2: required i32 number
  3: required string registration
}

/** The answer to a report. */
struct ReportResponse {
  /** Echo of the report's. */
  1: required i64 sequence
  /** The replicas of `finished` that need not be repeated. */
  2: optional list<ReplicaRef> acknowledged
  3: required bool output_stored
  4: optional list<Assignment> assign
  /** Replicas to kill (or forget) and to report as killed. */
  5: optional list<ReplicaRef> cancel
  /** Seconds for which the poll was held because there was nothing to tell. */
  6: optional double held_seconds
}

/** A piece of the live input of a program. */
struct LiveInput {
  /** Not set: there is nothing new. */
  1: optional binary data
  /** Nothing more will come. */
  2: optional bool ended
}

/** A task as it is read. */
struct TaskView {
  1: required binary task
  2: required Status status
  /** What its replicas in progress are at, by their numbers. */
  3: optional map<i32, Phase> phases
}

/** What happened to a task since a cursor. */
struct TaskUpdates {
  1: optional TaskView view
  2: optional list<Chunk> chunks
  3: optional string cursor
  /** Nothing more will come after this. */
  4: optional bool done
}

/** A piece of a batch's results. */
struct ResultsPage {
  /** A JSON object for each task, in order of their places. */
  1: optional list<binary> lines
  /** The cursor of the next piece; not set on the last. */
  2: optional string cursor
}

/** A bearer token. Only the SHA-256 of its secret is kept. */
struct Token {
  1: required string id
  2: required string user
  3: required Role role
  4: required string hash
  5: required double created
  6: optional double expires
  7: optional double revoked
  8: optional string note
  9: optional string course
}

/** The token, not set where there is none. */
struct MaybeToken {
  1: optional Token token
}

/** A stored blob. */
struct Blob {
  1: required string digest
  2: required i64 size
}

/** The size, not set where there is none. */
struct MaybeSize {
  1: optional i64 size
}

service Judicator {
  JudicatorStatus ping() throws (1: Fault fault)

  /** Add at most 100 tasks (each a NewTask document of at most 1 MiB), all or none. */
  list<binary> add(1: list<binary> tasks) throws (1: Fault fault)

  TaskView cancel(1: string id) throws (1: Fault fault)

  /** A new task of the same content. */
  binary retry_task(1: string id) throws (1: Fault fault)

  void purge(1: string id) throws (1: Fault fault)

  /** A TaskPage document for a TaskQuery document. */
  binary search(1: binary query) throws (1: Fault fault)

  /** A DeadLetterGroups document: the dead letters of a user, or of all ("") by what they failed by. */
  binary dead_letters(1: string user) throws (1: Fault fault)

  /** Keep an Environment document. */
  void put_environment(1: string user, 2: binary environment) throws (1: Fault fault)

  /** An Environments document. */
  binary environments(1: string user) throws (1: Fault fault)

  void delete_environment(1: string user, 2: string name) throws (1: Fault fault)

  /** A Batch document for a NewBatch document. */
  binary create_batch(1: binary batch) throws (1: Fault fault)

  /**
   * Add at most 100 tasks (each a NewTask document of at most 1 MiB) to a batch, all or none, from
   * the place `at` on (-1: at its end), then close it if asked to. A Batch document.
   */
  binary extend_batch(1: string id, 2: i64 at, 3: list<binary> tasks, 4: bool close) throws (1: Fault fault)

  /** A BatchView document. With `wait`: when it is done, or after that many seconds. */
  binary batch(1: string id, 2: double wait) throws (1: Fault fault)

  /** A BatchPage document for a BatchQuery document. */
  binary batches(1: binary query) throws (1: Fault fault)

  /** A BatchView document. */
  binary cancel_batch(1: string id) throws (1: Fault fault)

  /** A BatchView document. */
  binary retry_batch(1: string id) throws (1: Fault fault)

  /** A BatchView document, once these tasks (NewTask documents) have the places of those in their `retry_of`. */
  binary replace_tasks(1: string id, 2: list<binary> tasks) throws (1: Fault fault)

  void purge_batch(1: string id) throws (1: Fault fault)

  /** At most `limit` lines (and 100) from the cursor on ("": from the first). */
  ResultsPage results(1: string id, 2: string cursor, 3: i64 limit) throws (1: Fault fault)

  map<Status, i64> counts() throws (1: Fault fault)

  /** A Storage document: what a user has stored, or those who store most (""). */
  binary storage(1: string user) throws (1: Fault fault)

  /** With `wait`: when it is done, or after that many seconds. */
  TaskView get(1: string id, 2: double wait) throws (1: Fault fault)

  /** An attestation of the task's result: a DSSE envelope in JSON, at most 1 MiB. */
  binary attestation(1: string id) throws (1: Fault fault)

  /** The PEM-encoded Ed25519 public key that verifies attestations. */
  binary public_key() throws (1: Fault fault)

  string explain(1: string id) throws (1: Fault fault)

  TaskUpdates follow(1: string id, 2: string cursor, 3: double wait) throws (1: Fault fault)

  /** Send input to a running program, from `offset` on (-1: at the end). How many bytes it was sent in all. */
  i64 write_input(1: string id, 2: i64 offset, 3: binary data, 4: bool close) throws (1: Fault fault)

  /** The live input of a task from `offset` on. With `wait`: when there is more, or after that many seconds. */
  LiveInput read_input(1: string id, 2: i64 offset, 3: double wait) throws (1: Fault fault)

  ReportResponse report(1: Report report) throws (1: Fault fault)

  list<Executor> executors() throws (1: Fault fault)

  Credit credit() throws (1: Fault fault)

  Executor drain_executor(1: string name) throws (1: Fault fault)
  Executor quarantine_executor(1: string name) throws (1: Fault fault)
  Executor release_executor(1: string name) throws (1: Fault fault)
  Executor forget_executor(1: string name) throws (1: Fault fault)

  list<JudicatorStatus> judicators() throws (1: Fault fault)

  /** The judicators that are registered; cheap to ask. */
  list<RegisteredJudicator> registered_judicators() throws (1: Fault fault)

  /** The certificates of the cluster's authority, as PEM. May be asked without a certificate. */
  binary authority() throws (1: Fault fault)

  /** Gives a node its certificate. May be asked without one, by a token. */
  NodeCredentials issue_certificate(1: CertificateRequest request) throws (1: Fault fault)

  ClusterStats cluster_stats() throws (1: Fault fault)

  /** What ran in the last minute, as a document; `everywhere`: as all judicators saw it. */
  binary activity(1: bool everywhere) throws (1: Fault fault)

  /** A Backlog document: the tasks that wait for an executor, by user and reason. */
  binary backlog() throws (1: Fault fault)

  /** An Accounts document: the first users whose names have this text. */
  binary accounts(1: string text, 2: i64 limit) throws (1: Fault fault)

  /** Set the weight and the storage that a User document has. */
  void set_quotas(1: binary user) throws (1: Fault fault)

  void revoke_token(1: string id) throws (1: Fault fault)

  /** The members of etcd and MongoDB; none on a platform of one machine. */
  list<ServerStatus> servers() throws (1: Fault fault)

  /** The live token with that hash. */
  MaybeToken authenticate(1: string hash) throws (1: Fault fault)

  void put_token(1: Token token) throws (1: Fault fault)

  list<Token> tokens() throws (1: Fault fault)

  /** Write at most 1 MiB of an upload that the caller named; there may be no gap before `offset`. */
  void write_blob(1: string upload, 2: i64 offset, 3: binary data) throws (1: Fault fault)

  /** How many bytes of an unfinished upload are there. */
  i64 upload_size(1: string upload) throws (1: Fault fault)

  /** Make an upload a blob that `user` may name in tasks; "": nobody. `expected` is its digest, or "". */
  Blob commit_blob(1: string upload, 2: string user, 3: string expected) throws (1: Fault fault)

  /** Let a user name a blob in tasks. */
  MaybeSize allow_blob(1: string digest, 2: string user) throws (1: Fault fault)

  /** At most `size` bytes, and 1 MiB; empty at its end. */
  binary read_blob(1: string digest, 2: i64 offset, 3: i64 size) throws (1: Fault fault)

  /** Of a blob that `user` may name; "": of any. */
  MaybeSize blob_size(1: string digest, 2: string user) throws (1: Fault fault)
}

/** An answer, and how it came about. */
struct Observed {
  /** The message that would have come without being observed. */
  1: required binary answer
  /** Seconds from the call to its answer, without the way. */
  2: required double seconds
  /** Of a failure: where in the judicator it happened, a line for each frame. */
  3: optional binary traceback
}

/** Served beside Judicator, for who looks for faults. */
service Observer {
  /** Do a call of another service, given as the message that it would be. */
  Observed observe(1: binary call) throws (1: Fault fault)
}
