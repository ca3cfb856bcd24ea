namespace Skein.Data.Preprocessing.Plan;

/// <summary>The tables of a job, before they are divided among ranks.</summary>
/// <param name="Training">The training and validation rows.</param>
/// <param name="Test">Separate test data, or null.</param>
internal sealed record OpenedTables(Table Training, Table? Test = null)
{
    /// <summary>The last files of <see cref="Training"/>, if they are the validation rows.</summary>
    public Table? Validation { get; init; }

    /// <summary>Whether the test data includes all training files.</summary>
    public bool TestsOnTrainingFiles { get; init; }

    /// <summary>Notes on the choice of files.</summary>
    public IReadOnlyList<Notice> Notices { get; init; } = [];
}
