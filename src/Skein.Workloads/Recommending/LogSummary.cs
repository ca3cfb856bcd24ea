namespace Skein.Workloads.Recommending;

/// <summary>What fitting and scoring need to know of a whole <see cref="InteractionLog"/>. It is the same on all ranks.</summary>
/// <param name="Name">The name of the table.</param>
/// <param name="TestName">That of the test data, or null.</param>
/// <param name="Catalog">The items that can be recommended, in ordinal order.</param>
/// <param name="Items">The catalog, followed by the items that only the test data has.</param>
/// <param name="Rows">The number of rows, without those of the test data.</param>
/// <param name="Users">The number of users in both tables.</param>
/// <param name="TypicalWeight">The median of the positive weights that are trained on.</param>
/// <param name="LearnsHeldOut">Whether a model learns the held-out pairs after it is scored.</param>
internal sealed record LogSummary(
    string Name, string? TestName, string[] Catalog, string[] Items, long Rows, long Users, float TypicalWeight, bool LearnsHeldOut);
