// Served beside Judicator, on the same port and without multiplexing. accord.thrift describes the protocol.

include "../../rpc/accord.thrift"

namespace * accord_problems

// Call it with the multiplexed protocol, under the service name "Problems2".
service Problems {
  /** Stores a ProblemVersion document, and returns it with its number. */
  binary put_problem(1: binary version) throws (1: accord.Fault fault)

  /** A ProblemVersion document. `version` 0: the active one. */
  binary get_any_problem(1: string name, 2: i64 version) throws (1: accord.Fault fault)

  /** A ProblemPage document for a ProblemQuery document, with what `user` may see. */
  binary list_problems(1: binary query, 2: string user) throws (1: accord.Fault fault)

  /** A ProblemPage document with all matching problems, regardless of who may see them. */
  binary list_all_problems(1: binary query) throws (1: accord.Fault fault)

  /** A ProblemEntry document. */
  binary activate_version(1: string name, 2: i64 version) throws (1: accord.Fault fault)

  /** A LanguageChoices document. */
  binary list_language_choices(1: string name, 2: i64 version) throws (1: accord.Fault fault)

  void delete_problem(1: string name) throws (1: accord.Fault fault)

  /** A Targets document: what PROBLEM or COURSE/ASSIGNMENT may mean to `user`. */
  binary find_targets(1: string reference, 2: string user) throws (1: accord.Fault fault)

  /** A Target document (an assignment or a problem), regardless of who may see it. */
  binary get_any_target(1: string reference, 2: string user) throws (1: accord.Fault fault)

  /** A Targets document: the assignments of a course that `user` may see. */
  binary list_assignments(1: string course, 2: string user) throws (1: accord.Fault fault)

  /** A Targets document: all assignments of a course, regardless of who may see them. */
  binary list_all_assignments(1: string course) throws (1: accord.Fault fault)

  /** A Targets document: the assignments of a problem in all courses. */
  binary list_problem_assignments(1: string problem) throws (1: accord.Fault fault)

  /** Applies an AssignmentChange document and returns the Target document. */
  binary put_assignment(1: string course, 2: binary change) throws (1: accord.Fault fault)

  /** Removes an assignment, but keeps its submissions. */
  void delete_assignment(1: string course, 2: string name) throws (1: accord.Fault fault)

  /** Applies a CourseCopy document and returns the new Course document. */
  binary copy_course(1: string course, 2: string user, 3: binary copy) throws (1: accord.Fault fault)

  /** A ScoreList document for a ScoresQuery document. */
  binary scores(1: binary query) throws (1: accord.Fault fault)

  /** A SubmissionList document: the submissions to an assignment. `key` is that of its Target. */
  binary submissions(1: string key) throws (1: accord.Fault fault)

  /** Returns the SubmissionPage document for a SubmissionQuery document. */
  binary search_submissions(1: binary query) throws (1: accord.Fault fault)

  /** Returns a SubmissionList document with the submissions of one user. */
  binary list_user_submissions(1: string key, 2: string user) throws (1: accord.Fault fault)

  /** A ContestBoard document, as a participant sees it. */
  binary contest_board(1: string name, 2: string user) throws (1: accord.Fault fault)

  /** A ContestBoard document that includes the verdicts hidden by the freeze. */
  binary jury_board(1: string name) throws (1: accord.Fault fault)

  /** An Adjustments document: those of all students in an assignment. */
  binary all_adjustments(1: string key) throws (1: accord.Fault fault)

  /** Applies an AdjustmentChange document and returns the Adjustment document. */
  binary adjust(1: string key, 2: string user, 3: binary change) throws (1: accord.Fault fault)

  /** A Verdicts document: the test case verdicts of at most 100 submissions. */
  binary verdicts(1: list<string> tasks) throws (1: accord.Fault fault)

  /** Like `verdicts`, without the submissions that show only their score. */
  binary student_verdicts(1: list<string> tasks) throws (1: accord.Fault fault)

  /** The tasks of `user` for whose submission another task counts. */
  list<string> list_superseded_tasks(1: list<string> keys, 2: string user) throws (1: accord.Fault fault)

  /** A DuplicateSearch document: whether `user` has submitted the program with this digest. */
  binary find_duplicate(1: string key, 2: string user, 3: string program) throws (1: accord.Fault fault)

  /** A RejudgeProgress document. `user` "": all users. `batch`, `after`: from the last response, or "". */
  binary rejudge(1: list<string> keys, 2: string user, 3: string batch, 4: string after) throws (1: accord.Fault fault)

  /** A Courses document: the courses that a user attends or teaches. */
  binary list_courses(1: string user) throws (1: accord.Fault fault)

  /** A Courses document with all courses. */
  binary list_all_courses() throws (1: accord.Fault fault)

  /** Applies a CourseChange document and returns the Course document. `user` owns a new course. */
  binary change_course(1: string name, 2: string user, 3: binary change) throws (1: accord.Fault fault)

  void delete_course(1: string name) throws (1: accord.Fault fault)

  /** Applies a Members document and returns the Course document. */
  binary set_members(1: string name, 2: binary members) throws (1: accord.Fault fault)

  /** The Course document. */
  binary remove_members(1: string name, 2: list<string> users) throws (1: accord.Fault fault)

  /** A Roster document: the columns of the class lists. */
  binary roster(1: string name) throws (1: accord.Fault fault)

  /** Adds members to a course, with a Roster document. Returns an Enrollment document with the tokens of new users. */
  binary enroll(1: string name, 2: string user, 3: list<string> students, 4: bool reissue, 5: binary roster) throws (1: accord.Fault fault)
}
