// The RPC interface that judicators serve to executors, gateways and other judicators.
//
// It uses the terms of docs/glossary.md.
//
// Protocol: strict binary over a framed transport. Limits: 8 MiB per frame; per request, 65,536 elements
// (fields, list elements, map entries), 64 KiB per string and 1 MiB per binary. A response echoes the
// request's sequence number, which the client checks. A connection may have many calls in flight, and the
// responses of those that wait may overtake each other. It may stay idle indefinitely after its
// first call. A message is named "Judicator6:CALL", as by Thrift's multiplexed protocol.
//
// Everything that a third-party client needs for ping, cancel, report, executors, blobs and live output
// is typed here. A `binary` field named `task`, `query` or `page`, and the `binary` arguments and results
// of batch calls, hold a document: a msgpack map keyed by field name. Documents are the structs NewTask,
// Task, TaskQuery, TaskPage, NewBatch, Batch, BatchQuery, BatchPage and BatchView of accord.core. Program
// output is always `binary`.
//
// Empty, zero, false and unset values may be omitted. A message that lacks a required field gets a Fault
// with the code "invalid". Times are Unix timestamps on the store's clock, durations are in seconds, and
// sizes are in bytes.
//
// Each app may add a service in its own file. All services share one port.

namespace * accord

/** The phase of a replica in progress. */
enum Phase { FETCHING = 1, COMPILING = 2, RUNNING = 3, CHECKING = 4, UPLOADING = 5 }

/** How a program's run was judged. */
enum Verdict {
  OK = 1, COMPILE_ERROR = 2, RUNTIME_ERROR = 3, WRONG_ANSWER = 4, FORMAT_ERROR = 5,
  TIME_LIMIT = 6, MEMORY_LIMIT = 7, OUTPUT_LIMIT = 8, DISK_LIMIT = 9
}

/** A replica's outcome. Task documents store its name in lower case. */
enum Outcome {
  SUCCESS = 1, CLIENT_ERROR = 2, NO_REPLY = 3, COULDNT_SEND = 4, DIDNT_NEED = 5,
  VALIDATE_ERROR = 6, ABORTED = 7, DETACHED = 8, RETRIED = 9
}

/** Why the infrastructure failed a replica. */
enum ErrorClass {
  NETWORK_FAIL = 1, INTERNAL_FAIL = 2, RESOURCE_FAIL = 3, LOST = 4, BAD_INPUT = 5, CHECKER_FAIL = 6,
  STARVED = 7, NO_SPACE = 8, DAMAGED_INPUT = 9, INTERRUPTED = 10, TOOLCHAIN_FAIL = 11,
  MEMORY_SHORTAGE = 12, ENVIRONMENT_FAIL = 13
}

/** A task's status as users see it. */
enum Status {
  PENDING = 1, COMPILING = 2, RUNNING = 3, VALIDATING = 4, RETRYING = 5, CANCELLING = 6,
  SUCCESS = 7, COMPILE_FAILED = 8, RUN_FAILED = 9, WRONG_ANSWER = 10, FORMAT_ERROR = 11,
  FAILED = 12, CANCELLED = 13
}

/** Only online executors receive work. */
enum ExecutorState { ONLINE = 1, DRAINING = 2, QUARANTINED = 3, LOST = 4 }

/** What a token is authorized to do. */
enum Role { ADMIN = 1, SUBMITTER = 2, READER = 3, TEACHER = 4 }

/** The value of one error field. At most one member is set. */
struct FieldValue {
  1: optional string text
  2: optional i64 integer
  3: optional double real
}

/** The one error that every call may raise. */
exception Fault {
  /** The error's stable code; docs/reference/errors.md lists them all. */
  1: required string code
  /** A human-readable message: what went wrong and what to do next. */
  2: required string message
  3: optional map<string, FieldValue> fields
}

/** A judicator's health and identity. */
struct JudicatorStatus {
  1: required string name
  2: required string version
  3: required double now
  4: required bool leader
  5: optional string address
  /** The term number, if the judicator is the leader. */
  6: optional i64 term
  /** How far the host's clock is ahead of the store's clock, in seconds. */
  7: optional double clock_offset
  /** Why the judicator is unreachable. The other fields then come from the registry. */
  8: optional string error
  /** Free bytes on the judicator's data disk. */
  10: optional i64 disk_free
  /** Total bytes on the judicator's data disk. */
  11: optional i64 disk_size
  /** A fault that needs an administrator although users are still served. */
  12: optional string warning
  /** Further warnings, by the user who may read them. The empty name stands for administrators. */
  13: optional map<string, string> private_warnings
  /** The judicator's data directory, for the commands that administrators run on its machine. */
  14: optional string data_dir
}

/** Cluster-wide counts. */
struct ClusterStats {
  /** The number of tasks by status. */
  1: optional map<string, i64> tasks
  /** Dispatchable tasks, by requirements. */
  2: optional map<string, i64> pending
  /** The number of executors by state. */
  3: optional map<string, i64> executors
  /** Total slots of the online executors. */
  4: optional i64 slots
}

/** A fault of the cluster that affects users now. */
struct HealthProblem {
  /** The kind of problem, such as no_majority, disk_full or no_executor. */
  1: required string code
  2: optional string detail
}

/** An etcd or MongoDB member. */
struct ServerStatus {
  /** The kind of server: etcd or mongodb. */
  1: required string kind
  /** The name of the member's node. */
  2: required string name
  3: required string address
  /** The member's state: leader, primary, secondary, unreachable and so on. */
  4: required string state
  5: required bool healthy
  6: required bool voting
  7: required bool leader
  8: optional string version
  /** Replication lag: seconds for MongoDB, log entries for etcd. */
  9: optional double lag
}

/** A registered judicator. */
struct RegisteredJudicator {
  1: required string name
  /** The host:port of the judicator's Thrift service. */
  2: required string address
  /** The version of Accord that the judicator runs. */
  3: optional string version
  /** True if it is known to lead. Calls that change or wait for tasks are cheaper there. */
  4: optional bool is_leader
}

/** A node's request for a TLS certificate. */
struct CertificateRequest {
  /** The node's role: judicator, executor or gateway. */
  1: required string role
  2: required string name
  /** A certificate signing request (PKCS #10, PEM). */
  3: required binary csr
  /** For a judicator, the host names and IP addresses that clients connect to. */
  4: optional list<string> hosts
  /** A join token. If unset, the caller's certificate is renewed. */
  5: optional string token
}

/** A node's certificate and related credentials, in PEM. */
struct NodeCredentials {
  1: required binary certificate
  /** The certificates of the cluster's certificate authority (CA). */
  2: required binary ca_certificates
  /** The CA's private keys; sent only to judicators. */
  3: optional binary ca_keys
  /** host:port of the etcd members, for a judicator or gateway. */
  4: optional list<string> etcd
}

/** Bytes stored inline in `data` or, if that is unset, in the blob with this digest. */
struct Content {
  /** SHA-256 in 64 lower-case hexadecimal digits. */
  1: required string digest
  2: required i64 size
  3: optional binary data
}

/** The result of one step. Exactly one of exit_code and signal is set once it has run. */
struct StepResult {
  1: optional i32 exit_code
  2: optional i32 signal
  3: optional double wall_time
  4: optional double cpu_time
  5: optional i64 peak_memory
  6: optional i32 processes
  /** The name of the limit that was hit, a field of a step's limits. */
  7: optional string limit
  /** Unset if the output is empty. */
  8: optional Content stdout
  9: optional Content stderr
  10: optional bool stdout_truncated
  11: optional bool stderr_truncated
  /** For a compile step: reused from the same user's earlier identical compilation. */
  12: optional bool cached
  /** Total bytes written by the step's processes. */
  13: optional i64 bytes_written
  /** The exception that ended a Python program: a msgpack ExceptionInfo of accord.core. */
  14: optional binary exception_info
}

/** Why a check rejected an output. */
struct Feedback {
  /** The type of the check. */
  1: required string check
  2: required string message
  3: optional string location
  4: optional string expected
  5: optional string actual
}

/** Whether a function test ran apart from the program. */
struct TestIsolation {
  1: required bool isolated
  /** Why the test was not isolated. */
  2: optional string reason
  // Field 3 is reserved.
  /** The number of test cases that needed something that cannot pass between the two sandboxes. */
  4: optional i32 unsupported
  /** The remaining fields say what the test needs of a reference solution. */
  5: optional bool write_back
  6: optional list<string> used_interface
  7: optional list<string> entry_points
}

/** The identity of a toolchain. One from the executor's own machine has no digest. */
struct ToolchainInfo {
  1: required string name
  2: optional string version
  3: optional string digest
}

/** The result of a replica that ran to a verdict. */
struct Result {
  1: required Verdict verdict
  2: optional StepResult compile
  3: optional StepResult execute
  /** Output files by relative path. */
  4: optional map<string, Content> output_files
  5: optional list<string> dropped_output_files
  /** Why the verdict is WRONG_ANSWER or FORMAT_ERROR. */
  6: optional Feedback feedback
  /** Per-case results: a msgpack document of EncodedCases of accord.core. */
  7: optional binary encoded_cases
  /** Seconds spent preparing the sandbox and fetching files before the first program started. */
  8: optional double fetch_time
  /** The score, if the test cases come from a case pack. */
  9: optional double points
  /** A msgpack document of SpilledCases of accord.core. */
  10: optional binary spilled_cases
  /** The score of each group of the case pack that was judged, by its position from 0. */
  11: optional map<i32, double> group_points
  /** Set if the task has function tests. */
  12: optional TestIsolation test_isolation
  /** Set if the task has a language. */
  40: optional ToolchainInfo toolchain
  /** When students may see the score: visible, after_due_date or after_published. */
  60: optional string score_visibility
  /** The isolation level of the sandboxes. */
  61: optional string isolation
}

/** An infrastructure failure that prevented a replica from running. */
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
 * A finished replica, repeated until ReportResponse.acknowledged lists it. With neither result nor failure,
 * it was killed on request (`killed`) or is handed back unstarted (not `started`).
 */
struct FinishedReplica {
  1: required string task
  2: required i32 number
  /** The registration under which the replica was assigned. */
  3: required string registration
  4: optional Result result
  5: optional Failure failure
  6: optional bool killed
  7: required bool started
}

/** A replica that an executor holds: queued, running, or finished but not yet acknowledged. */
struct HeldReplica {
  1: required string task
  2: required i32 number
  3: required string registration
  4: optional Phase phase
}

/** The total seconds for which a replica has waited for downloads and uploads. */
struct TransferWait {
  1: required string task
  2: required i32 number
  3: required double seconds
}

/** The bytes of one blob that a judicator has recently sent to an executor, or received from it. */
struct TransferProgress {
  1: required string executor
  /** The digest of a download, or the name of an upload. */
  2: required string name
  /** The number of bytes, including repeated ones. */
  3: required i64 size
  /** The offset that follows the furthest byte. */
  4: required i64 end_offset
}

/** A chunk of live output. `stream`: stdout, stderr, compile_stdout or compile_stderr. */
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

/** The description that an executor sends when it registers. */
struct ExecutorInfo {
  1: required string name
  2: required string instance_key
  3: required string registration
  4: optional string owner
  5: optional string address
  6: optional list<string> tags
  /** Toolchain version by preset name. Additional toolchains of a preset are keyed NAME@VARIANT. */
  7: optional map<string, string> languages
  8: optional string os
  9: optional string cpu
  10: required i32 cores
  11: optional i64 memory
  12: required i32 slots
  13: required Isolation isolation
  14: optional string version
  /** Relative speed of one core; a typical core is 1. */
  15: optional double benchmark
  /** Whether the executor can give tasks network access. */
  16: optional bool network
  /** Whether the executor is a volunteer's. The judicator sets this and ignores what was sent. */
  17: optional bool is_public
  /** The CPU architecture of the images that it can run, as OCI names it. Empty if it can run none. */
  30: optional string image_architecture
  /** Why the executor can run no images. */
  31: optional string no_images_reason
  /** Former entries of `languages` whose probe has begun to fail since the executor started. */
  39: optional map<string, string> lost_languages
  /** The CPU architecture of the installed toolchains that it can run. Empty if it can run none. */
  40: optional string toolchain_architecture
  /** Identifies the data directory until its machine reboots. A copy has another id. */
  50: optional string directory_id
  /** The bytes of disk space for large working directories. Unset if it keeps them in memory too. */
  51: optional i64 disk
  /** What the executor's containers offer, such as a range of uids. */
  60: optional list<string> container_features
  /** Why its sandboxes cannot reach the hosts that its settings allow. */
  61: optional string no_route_reason
  /** The executor's pool. The judicator takes it from the certificate, and ignores what was sent. */
  70: optional string pool
  /** Whether the executor has connected with a certificate. The judicator sets this too. */
  71: optional bool has_certificate
}

/** An executor's reputation for one task class, which is usually a language. */
struct Reputation {
  1: required string task_class
  2: optional i64 consecutive_valid
  3: optional i64 confirmed_results
  4: optional i64 invalid_results
  5: optional double error_rate
  /** Mean seconds from sending to the report. */
  6: optional double turnaround
  /** The number of replicas that the executor may start today, across all slots. */
  7: optional i64 quota
  8: optional i64 sent_today
  /** Consecutive infrastructure failures. */
  9: optional i64 failures
  10: optional double quarantined_until
  11: optional double suspended_until
  12: optional bool trusted
  13: optional double credit
  /** Why the executor is restricted for this class, if it is. */
  14: optional string note
}

/** Credit (normalized CPU seconds) that users have consumed and executors' owners have earned. */
struct Credit {
  1: required map<string, double> users
  2: required map<string, double> owners
}

/** An executor's stored record. */
struct Executor {
  1: required ExecutorInfo info
  2: required ExecutorState state
  3: optional double registered
  4: optional double last_report
  /** Quarantined by an administrator. This survives a restart. */
  5: optional bool manually_quarantined
  8: optional list<Reputation> reputations
  /** True if the executor was draining when it was lost. Listings omit it, unless it has died_draining. */
  10: optional bool departed
  /** True if the executor's disk is too full to start tasks. */
  11: optional bool disk_full
  /** True if users or courses are assigned to the executor's pool. */
  12: optional bool is_dedicated
  /** True once its process has reported that it is shutting down. */
  13: optional bool is_stopping
  /** True if it has departed without shutting down, or before it had given up its tasks. */
  14: optional bool died_draining
}

/** An executor's report. It says what has changed, and how much work the executor accepts. */
struct Report {
  1: required string executor
  2: required string registration
  /** Increases with each report within a registration. */
  3: required i64 sequence
  /** The number of the last response that was applied. Only the response to the latest report may be. */
  4: optional i64 last_response
  /** Sent in the first report of a registration, and after a "not_registered" Fault. */
  5: optional ExecutorInfo hello
  6: optional list<FinishedReplica> finished
  7: optional list<HeldReplica> progress
  8: optional list<Chunk> output
  /** All held replicas. Sent on connecting, on request, and on a slow timer. */
  9: optional list<HeldReplica> held_replicas
  10: optional i32 vacant
  11: optional double wait
  12: optional bool draining
  /** Total free memory in bytes. If unset, it is proportional to the vacant slots. */
  13: optional i64 memory
  /** Runnable threads per CPU of the machine, rounded up. It extends report deadlines. */
  14: optional i32 load
  /** The executor's disk is too full to start tasks. */
  15: optional bool disk_full
  /** Set by a judicator that forwards the report. */
  16: optional bool is_forwarded
  /** Workspaces run on the executor, so exams should go to another. */
  17: optional bool has_workspaces
  /** Sent every few seconds. It extends deadlines only as far as the judicators have seen bytes move. */
  18: optional list<TransferWait> transfer_waits
  /** The bytes of the executor's `disk` that its replicas have reserved. */
  50: optional i64 reserved_disk
}

/** A replica to run. The task document refers to blobs by digest; fetch them with read_blob. */
struct AssignedReplica {
  1: required binary task
  2: required i32 number
  3: required string registration
  /** True if a run that fails after an interruption is reported as INTERRUPTED, not with its verdict. */
  4: optional bool may_repeat
}

/** The response to a report. */
struct ReportResponse {
  /** The report's sequence number. */
  1: required i64 sequence
  /** The replicas in Report.finished that need not be resent. */
  2: optional list<ReplicaRef> acknowledged
  3: required bool output_stored
  4: optional list<AssignedReplica> assign
  /** Replicas to kill (or forget) and to report as killed. */
  5: optional list<ReplicaRef> cancel
  /** Seconds for which the report was held open. */
  6: optional double held_seconds
  /** The value for the next report's `last_response`. Assignments are repeated until then. */
  7: optional i64 number
  /** Tasks whose progress and live output should be sent without delay. */
  8: optional list<string> followed
  /** True if the executor gets no work until it has sent `held_replicas`. */
  9: optional bool needs_held_replicas
}

/** A chunk of a program's live input. */
struct LiveInput {
  /** The new input; unset if there is none. */
  1: optional binary data
  /** End of input. */
  2: optional bool ended
}

/** A task with its derived status. */
struct TaskView {
  1: required binary task
  2: required Status status
  /** The phases of its replicas in progress, by replica number. */
  3: optional map<i32, Phase> phases
  /** Why no known executor or pool can run the task, or empty. */
  4: optional string unschedulable
}

/** When a task and its large outputs are deleted. Unset means that no date is set. */
struct TaskExpiry {
  1: optional double task_at
  2: optional double outputs_at
}

/** Changes to a task since a cursor. */
struct TaskUpdates {
  1: optional TaskView view
  2: optional list<Chunk> chunks
  3: optional string cursor
  /** True for the last update. */
  4: optional bool done
}

/** A page of a batch's results. */
struct ResultsPage {
  /** One JSON object per task, in index order. */
  1: optional list<binary> lines
  /** The cursor of the next page; unset on the last page. */
  2: optional string cursor
}

/** A bearer token. Only the SHA-256 of its secret is stored. */
struct Token {
  1: required string id
  2: required string user
  3: required Role role
  4: required string hash
  5: required double created
  6: optional double expires
  7: optional double revoked
  8: optional string note
  9: optional string group
  10: optional bool student
  11: optional string issuer
  12: optional string parent
}

/** An optional token. */
struct MaybeToken {
  1: optional Token token
}

/** A stored blob. */
struct Blob {
  1: required string digest
  2: required i64 size
}

/** An optional size. */
struct MaybeSize {
  1: optional i64 size
}

service Judicator {
  JudicatorStatus ping() throws (1: Fault fault)

  /** Atomically add up to 100 tasks, each a NewTask document of at most 1 MiB. */
  list<binary> add(1: list<binary> tasks) throws (1: Fault fault)

  /** Add one task, and wait up to `wait` seconds for it to finish. */
  TaskView submit(1: binary task, 2: double wait) throws (1: Fault fault)

  TaskView cancel(1: string task_id, 2: string actor = "") throws (1: Fault fault)

  /** Resubmit a task as a new one. */
  binary retry_task(1: string task_id, 2: string actor = "") throws (1: Fault fault)

  void purge(1: string task_id, 2: string actor = "") throws (1: Fault fault)

  /** A TaskPage document for a TaskQuery document. */
  binary search(1: binary query) throws (1: Fault fault)

  /** A DeadLetterGroups document: dead letters grouped by cause, for one user. */
  binary dead_letters(1: string user) throws (1: Fault fault)

  /** A DeadLetterGroups document: the dead letters of all users, grouped by cause. */
  binary all_dead_letters() throws (1: Fault fault)

  /** Store an Installation document. */
  void put_toolchain(1: string user, 2: binary installation) throws (1: Fault fault)

  /** An Installations document. */
  binary list_toolchains() throws (1: Fault fault)

  void delete_toolchain(1: string reference) throws (1: Fault fault)

  /** Store an Environment document. */
  void put_environment(1: string user, 2: binary environment) throws (1: Fault fault)

  /** An Environments document. */
  binary environments(1: string user) throws (1: Fault fault)

  /** An Environments document: the one with this name, or without a name the page after the cursor. */
  binary find_environments(1: string user, 2: string name, 3: string cursor) throws (1: Fault fault)

  void delete_environment(1: string user, 2: string name) throws (1: Fault fault)

  /** A Batch document for a NewBatch document. */
  binary create_batch(1: binary batch) throws (1: Fault fault)

  /**
   * Atomically add up to 100 tasks (NewTask documents of at most 1 MiB) to a batch, starting at
   * `start_index` (-1: append), then close the batch if `close` is set. Returns a Batch document.
   */
  binary extend_batch(1: string batch_id, 2: i64 start_index, 3: list<binary> tasks, 4: bool close) throws (1: Fault fault)

  /** A BatchView document. Waits up to `wait` seconds for the batch to finish. */
  binary batch(1: string batch_id, 2: double wait) throws (1: Fault fault)

  /** A BatchPage document for a BatchQuery document. */
  binary batches(1: binary query) throws (1: Fault fault)

  /** A BatchView document. */
  binary cancel_batch(1: string batch_id, 2: string actor = "") throws (1: Fault fault)

  /** A BatchView document. */
  binary retry_batch(1: string batch_id) throws (1: Fault fault)

  /** Replace each task named in a NewTask document's `retry_of`. Returns a BatchView document. */
  binary replace_tasks(1: string batch_id, 2: list<binary> tasks) throws (1: Fault fault)

  void purge_batch(1: string batch_id, 2: string actor = "") throws (1: Fault fault)

  /** Up to `limit` lines (at most 100), starting at the cursor ("": the beginning). */
  ResultsPage results(1: string batch_id, 2: string cursor, 3: i64 limit) throws (1: Fault fault)

  /** The lines of those of these tasks that are done, after waiting up to `wait` seconds for one. */
  ResultsPage finished_results(1: string batch_id, 2: list<i64> indexes, 3: double wait = 0) throws (1: Fault fault)

  map<Status, i64> counts() throws (1: Fault fault)

  /** A Storage document: the storage usage of one user. */
  binary storage(1: string user) throws (1: Fault fault)

  /** A Storage document: the storage usage of all users. */
  binary all_storage() throws (1: Fault fault)

  /** Let tasks and batches be deleted early if their user nears the quota. Returns the IDs that were marked. */
  list<string> mark_evictable(1: string user, 2: list<string> ids) throws (1: Fault fault)

  /** End a user's grace periods for these blobs. */
  void release_uploads(1: string user, 2: list<string> digests) throws (1: Fault fault)

  /** Note that a request which is retried without end has failed again. */
  void report_held_request(1: string user, 2: string cause) throws (1: Fault fault)

  /** Stores the answer to a user's form if it has the expected one. Returns its answer afterwards. */
  binary swap_form_answer(1: string user, 2: string form, 3: binary expected, 4: binary answer) throws (1: Fault fault)

  /** Waits up to `wait` seconds for the task to finish. */
  TaskView get(1: string task_id, 2: double wait) throws (1: Fault fault)

  string explain(1: string task_id) throws (1: Fault fault)

  TaskUpdates follow(1: string task_id, 2: string cursor, 3: double wait) throws (1: Fault fault)

  TaskExpiry expiry(1: string task_id) throws (1: Fault fault)

  /** Write input to a running program at `offset` (-1: append). Returns the total bytes received. */
  i64 write_input(1: string task_id, 2: i64 offset, 3: binary data, 4: bool close) throws (1: Fault fault)

  /** A task's live input from `offset`. Waits up to `wait` seconds for more. */
  LiveInput read_input(1: string task_id, 2: i64 offset, 3: double wait) throws (1: Fault fault)

  ReportResponse report(1: Report report) throws (1: Fault fault)

  list<Executor> executors() throws (1: Fault fault)

  /** Add to a user's fair-share usage. */
  void charge_usage(1: string user, 2: double slot_seconds) throws (1: Fault fault)

  /** Tell the leader about the transfers that another judicator serves. They extend report deadlines. */
  void record_transfers(1: list<TransferProgress> transfers) throws (1: Fault fault)

  Credit credit() throws (1: Fault fault)

  /** A Drains document: what each draining executor still runs. */
  binary drains() throws (1: Fault fault)

  Executor drain_executor(1: string name) throws (1: Fault fault)
  Executor quarantine_executor(1: string name) throws (1: Fault fault)
  Executor release_executor(1: string name) throws (1: Fault fault)
  Executor forget_executor(1: string name) throws (1: Fault fault)

  list<JudicatorStatus> judicators() throws (1: Fault fault)

  /** The registered judicators. Does not contact them. */
  list<RegisteredJudicator> registered_judicators() throws (1: Fault fault)

  /** The cluster's CA certificates, in PEM. Needs no client certificate. */
  binary authority() throws (1: Fault fault)

  /** Issue a node certificate. With a join token, it needs no client certificate. */
  NodeCredentials issue_certificate(1: CertificateRequest request) throws (1: Fault fault)

  ClusterStats cluster_stats() throws (1: Fault fault)

  /** An Activity document of the last minute's runs; `cluster_wide`: merged from all judicators. */
  binary activity(1: bool cluster_wide) throws (1: Fault fault)

  /** A Backlog document: the pending tasks, by user and reason. */
  binary backlog() throws (1: Fault fault)

  /** An Accounts document: the first `limit` users whose names contain `substring`. */
  binary accounts(1: string substring, 2: i64 limit) throws (1: Fault fault)

  /** Set a user's weight and storage quota from a User document. */
  void set_quotas(1: binary user) throws (1: Fault fault)

  /** A PoolAssignments document: the pool of each assigned user and course. */
  binary pool_assignments() throws (1: Fault fault)

  /** Apply a PoolChange document, and return the PoolAssignments document. */
  binary change_pool_assignment(1: binary change) throws (1: Fault fault)

  /** Let a pool without assignments take shared work, and return the PoolAssignments document. */
  binary open_pool(1: string pool) throws (1: Fault fault)

  void revoke_token(1: string token_id) throws (1: Fault fault)

  /** The etcd and MongoDB members; empty on a single-machine server. */
  list<ServerStatus> servers() throws (1: Fault fault)

  /** The cluster's health problems, if any. Responds within about two seconds. */
  list<HealthProblem> problems() throws (1: Fault fault)

  /** The token with this hash, unless it has expired or been revoked. */
  MaybeToken authenticate(1: string token_hash) throws (1: Fault fault)

  /** Registers a login's secret for a token. False if there is no such valid token. */
  bool start_login(1: string token_hash, 2: string login_hash) throws (1: Fault fault)

  void end_login(1: string login_hash) throws (1: Fault fault)

  void put_token(1: Token token) throws (1: Fault fault)

  list<Token> tokens() throws (1: Fault fault)

  /** Write up to 1 MiB to an upload, whose ID the caller chooses. Only executors may leave a gap before `offset`. */
  void write_blob(1: string upload, 2: i64 offset, 3: binary data) throws (1: Fault fault)

  /** The bytes received so far of an unfinished upload. */
  i64 upload_size(1: string upload) throws (1: Fault fault)

  /** Turn an upload into a blob that `user` ("": nobody) may use. `expected` is its digest, or "". */
  Blob commit_blob(1: string upload, 2: string user, 3: string expected) throws (1: Fault fault)

  /** Store up to 256 blobs of 1 MiB in total, which `user` ("": nobody) may use. */
  void put_blobs(1: list<binary> blobs, 2: string user) throws (1: Fault fault)

  /** Read up to 256 blobs of 1 MiB in total. */
  list<binary> read_blobs(1: list<string> digests) throws (1: Fault fault)

  /**
   * The sizes of those of up to 1,000 blobs that `user` may reference. With `keep`, they stay for a whole grace
   * period, even if the tasks that use them expire.
   */
  map<string, i64> find_blobs(1: list<string> digests, 2: string user, 3: bool keep) throws (1: Fault fault)

  /** Allow a user to reference a blob in tasks. */
  MaybeSize allow_blob(1: string digest, 2: string user) throws (1: Fault fault)

  /** Read up to `size` bytes (at most 1 MiB). Empty at the end of the blob. */
  binary read_blob(1: string digest, 2: i64 offset, 3: i64 size) throws (1: Fault fault)

  /** The size of a blob in bytes, if it exists. */
  MaybeSize blob_size(1: string digest) throws (1: Fault fault)

  /** The size of a blob that `user` may reference. */
  MaybeSize blob_size_for(1: string digest, 2: string user) throws (1: Fault fault)
}

/** A response with timing information. */
struct ObservedResponse {
  /** The encoded response to the observed call. */
  1: required binary response
  /** Seconds spent in the judicator, excluding the network. */
  2: required double seconds
  /** After a failure, the judicator's traceback, one line per frame. */
  3: optional binary traceback
}

/** A debugging service, served beside Judicator. */
service Observer {
  /** Run an encoded call of another service and time it. */
  ObservedResponse observe(1: binary call) throws (1: Fault fault)
}
