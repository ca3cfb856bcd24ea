namespace Skein.Workloads.Ratings;

/// <summary>
/// The cardinality of each categorical feature in a dataset of students' ratings of lecturers. The features of n ratings are an int64
/// tensor [n, 6] of zero-based indices, with columns in the order of this record's parameters; the ratings are float32 [n].
/// </summary>
/// <param name="Users">Who rates: the students.</param>
/// <param name="Items">What is rated: the lecturers.</param>
/// <param name="Departments">The department, which belongs to the item.</param>
/// <param name="UserAges">The student's semester, which belongs to the user.</param>
/// <param name="LectureAges">How long ago the lecture was.</param>
/// <param name="Services">Whether the lecture was for another department.</param>
internal sealed record RatingShape(long Users, long Items, int Departments = 14, int UserAges = 4, int LectureAges = 6, int Services = 2)
{
    internal const int User = 0, Item = 1, Department = 2, UserAge = 3, LectureAge = 4, Service = 5;
    internal const int Columns = 6;

    internal static ModelDescription Describe(string workload, string model) =>
        new() { Architecture = new(workload, model), Task = ModelTasks.Regression, Input = new("int64", [Columns]) };
}
