// Served beside Judicator, on the same port and without multiplexing. accord.thrift describes the protocol.

include "../../rpc/accord.thrift"

namespace * accord_problems

service Problems {
  /** A Version document for one without its number. */
  binary put_problem(1: binary version) throws (1: accord.Fault fault)

  /** A Version document. `version` 0: the one that is used. `user` "": whoever asks may see it. */
  binary problem(1: string name, 2: i64 version, 3: string user) throws (1: accord.Fault fault)

  /** A ProblemPage document for a ProblemQuery document. */
  binary problems(1: binary query) throws (1: accord.Fault fault)

  /** A ProblemEntry document. */
  binary use_problem(1: string name, 2: i64 version) throws (1: accord.Fault fault)

  void delete_problem(1: string name) throws (1: accord.Fault fault)

  /** A Scores document for a ScoresQuery document. */
  binary scores(1: binary query) throws (1: accord.Fault fault)

  /** A Verdicts document: of the tests of at most 100 submissions. */
  binary verdicts(1: list<string> tasks) throws (1: accord.Fault fault)

  /** A Rejudged document. `user` "": those of all. `batch`, `after`: what the call before gave, or "". */
  binary rejudge(1: string name, 2: string user, 3: string batch, 4: string after) throws (1: accord.Fault fault)

  /** A Courses document: those that a user is in or teaches, or all (""). */
  binary courses(1: string user) throws (1: accord.Fault fault)

  /** A Course document for a CourseChange document. A new one is that user's. */
  binary change_course(1: string name, 2: string user, 3: binary change) throws (1: accord.Fault fault)

  void delete_course(1: string name) throws (1: accord.Fault fault)

  /** Add people to a course. An Enrolment document with the tokens of those who are new. */
  binary enrol(1: string name, 2: string user, 3: list<string> people, 4: bool again) throws (1: accord.Fault fault)
}
