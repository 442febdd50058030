// Served beside Judicator, on the same port and without multiplexing. accord.thrift describes the protocol.

include "../../rpc/accord.thrift"

namespace * accord_problems

service Problems {
  /** Stores a ProblemVersion document, and returns it with its number. */
  binary put_problem(1: binary version) throws (1: accord.Fault fault)

  /** A ProblemVersion document, if `user` may see it. `version` 0: the active one. */
  binary get_problem(1: string name, 2: i64 version, 3: string user) throws (1: accord.Fault fault)

  /** The same, whoever may see it. */
  binary get_any_problem(1: string name, 2: i64 version) throws (1: accord.Fault fault)

  /** A ProblemPage document for a ProblemQuery document, with what `user` may see. */
  binary list_problems(1: binary query, 2: string user) throws (1: accord.Fault fault)

  /** The same, whoever may see them. */
  binary list_all_problems(1: binary query) throws (1: accord.Fault fault)

  /** A ProblemEntry document. */
  binary activate_version(1: string name, 2: i64 version) throws (1: accord.Fault fault)

  /** Applies a ScheduleChange document and returns the ProblemEntry document. */
  binary change_schedule(1: string name, 2: binary change) throws (1: accord.Fault fault)

  void delete_problem(1: string name) throws (1: accord.Fault fault)

  /** A ScoreList document for a ScoresQuery document. */
  binary scores(1: binary query) throws (1: accord.Fault fault)

  /** A SubmissionList document: all submissions to a problem. */
  binary submissions(1: string name) throws (1: accord.Fault fault)

  /** A ContestBoard document, as a participant sees it. */
  binary contest_board(1: string name, 2: string user) throws (1: accord.Fault fault)

  /** The same, without the freeze. */
  binary jury_board(1: string name) throws (1: accord.Fault fault)

  /** An Adjustments document: the extensions and manual points of a user in a problem. */
  binary adjustments(1: string name, 2: string user) throws (1: accord.Fault fault)

  /** The same, of all users. */
  binary all_adjustments(1: string name) throws (1: accord.Fault fault)

  /** Applies an AdjustmentChange document and returns the Adjustment document. */
  binary adjust(1: string name, 2: string user, 3: binary change) throws (1: accord.Fault fault)

  /** A Verdicts document: the test case verdicts of at most 100 submissions. */
  binary verdicts(1: list<string> tasks) throws (1: accord.Fault fault)

  /** A RejudgeProgress document. `user` "": all users. `batch`, `after`: from the last response, or "". */
  binary rejudge(1: string name, 2: string user, 3: string batch, 4: string after) throws (1: accord.Fault fault)

  /** A Courses document: the courses that a user attends or teaches. */
  binary list_courses(1: string user) throws (1: accord.Fault fault)

  /** A Courses document with all courses. */
  binary list_all_courses() throws (1: accord.Fault fault)

  /** Applies a CourseChange document and returns the Course document. `user` owns a new course. */
  binary change_course(1: string name, 2: string user, 3: binary change) throws (1: accord.Fault fault)

  void delete_course(1: string name) throws (1: accord.Fault fault)

  /** A Roster document: the columns of the class lists. */
  binary roster(1: string name) throws (1: accord.Fault fault)

  /** Adds members to a course, with a Roster document. Returns an Enrollment document with the tokens of new users. */
  binary enroll(1: string name, 2: string user, 3: list<string> students, 4: bool reissue, 5: binary roster) throws (1: accord.Fault fault)
}
