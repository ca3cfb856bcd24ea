using Skein.Core.Files;
using Skein.Data.Preprocessing.Plan;
using Skein.Data.Tables;

namespace Skein.Data.Preprocessing.Splitting;

/// <summary>Presents the files of a table or a corpus to <see cref="SplitSources{T}"/>, and opens a table's splits.</summary>
internal static class SplitFiles
{
    /// <summary>Returns the rules that sort files by their names. If no file would be left for training, no name counts.</summary>
    /// <param name="files">The files that may be trained on.</param>
    /// <param name="anywhere">See <see cref="RoleOf"/>.</param>
    /// <param name="notices">Takes the findings.</param>
    public static SplitSources<DataFile> CreateSources(IEnumerable<DataFile> files, bool anywhere, List<Notice> notices)
    {
        bool leavesTraining = files.Any(file => FindRole(file) == RowRole.Training);
        return new(file => leavesTraining ? FindRole(file) : RowRole.Training, NameOf, notices.Add)
        {
            PlaceOf = PlaceOf,
            FindDefect = FindEmptiness,
        };

        RowRole FindRole(DataFile file) => RoleOf(file, anywhere) ?? RowRole.Training;
    }

    /// <summary>Sorts the files of a table. Without test files, the validation files give the score, whatever the options.</summary>
    /// <param name="listed">The files of its data.</param>
    /// <param name="testData">Those of <c>--test-data</c>, or null.</param>
    /// <param name="plan">Has the target and the options of the split.</param>
    /// <param name="open">Opens the files of a held-out split.</param>
    /// <param name="notices">Takes the findings.</param>
    public static SplitSides<DataFile> Choose(
        IReadOnlyList<DataFile> listed, DataFile[]? testData, TablePlan plan, Func<DataFile[], Table> open, List<Notice> notices)
    {
        // Beside claims_train.csv, claims_test.csv is a split; on its own, blood_test.csv is not.
        bool hasTraining = listed.Any(static file => RoleOf(file, anywhere: true) == RowRole.Training);
        SplitSources<DataFile> sources = CreateSources(ListUntested(listed, testData), hasTraining, notices);
        sources = sources with { FindDefect = files => FindEmptiness(files) ?? FindMissingTarget(files) };
        string? drawingOption = plan switch
        {
            { Refit: true } => "--refit",
            { Folds: not null } => "--folds",
            { ValidationSplit: not null } => "--validation-split",
            _ => null,
        };
        return sources.Choose(listed, testData, hasTest => hasTest ? drawingOption : null);

        string? FindMissingTarget(DataFile[] files) =>
            open(files).HasValues(plan.Roles.Target) ? null : $"it has no values of '{plan.Roles.Target}'";
    }

    /// <summary>Returns a text that is the same for all paths to a file.</summary>
    public static string PlaceOf(DataFile file) => LocalPath.SchemeOf(file.Name) is null ? LocalPath.Resolve(file.Name) : file.Name;

    /// <summary>Names one or more files for a message.</summary>
    public static string NameOf(IEnumerable<DataFile> files) => SplitNames.Describe(files.First().Name, files.Count(), "file");

    /// <summary>Opens the files of a plan as training, validation and test data.</summary>
    /// <param name="plan">Has a <see cref="TablePlan.Source"/>.</param>
    /// <param name="progress">See <see cref="TableOptions.Progress"/>. It follows only the training data.</param>
    /// <param name="prefetches">See <see cref="TableOptions.Prefetches"/>.</param>
    /// <exception cref="InvalidDataException">A file is not a table.</exception>
    public static OpenedTables Open(TablePlan plan, Action<long>? progress = null, bool prefetches = false)
    {
        (string path, string? testPath, TableOptions reading) = plan.Source!;
        TableOptions quiet = reading with { Trained = plan.Initial?.Reading ?? reading.Trained, Prefetches = prefetches };
        TableOptions options = quiet with { Progress = progress };
        Table? test = testPath is null ? null : Table.Open(testPath, quiet);
        if (!plan.Rules.HoldsOutFilesByName) return new(Table.Open(path, options), test);

        List<Notice> notices = [];
        Dictionary<string, Table> heldOut = [];
        IReadOnlyList<DataFile> listed = LocalFiles.Find(path, notices);
        DataFile[]? testData = testPath is null ? null : [.. LocalFiles.Find(testPath, [])];
        SplitSides<DataFile> sides = Choose(listed, testData, plan, OpenHeldOut, notices);
        if (sides.Training.Length == listed.Count)
        {
            return new(Table.Open(path, options), test) { TestsOnTrainingFiles = !ListUntested(listed, testData).Any() };
        }

        sides = sides.EnsureScored();
        if (sides.Test is not []) test ??= OpenHeldOut(sides.Test);
        Table? validation = sides.Validation is [] ? null : OpenHeldOut(sides.Validation);
        var training = Table.FromFiles(path, [.. sides.Training, .. sides.Validation], options);
        return new(training, test) { Validation = validation, Notices = notices };

        // The search for labels has already opened it.
        Table OpenHeldOut(DataFile[] files)
        {
            string name = NameOf(files);
            if (!heldOut.TryGetValue(name, out Table? table)) heldOut[name] = table = Table.FromFiles(name, files, quiet);
            return table;
        }
    }

    /// <summary>Returns the split that a file's path names, or null. The outermost name decides, as in test/train-delays.csv.</summary>
    /// <param name="file">The file.</param>
    /// <param name="anywhere">Whether a word counts among others too, as in claims_test.csv.</param>
    public static RowRole? RoleOf(DataFile file, bool anywhere) => file.Folder.Split('/').Append(Path.GetFileName(file.Name))
        .Select(name => anywhere ? SplitNames.LastIn(name) : SplitNames.HeldOut(name)).FirstOrDefault(static role => role is not null);

    private static string? FindEmptiness(DataFile[] files) => files.Any(static file => file.Length > 0) ? null : "it is empty";

    private static IEnumerable<DataFile> ListUntested(IReadOnlyList<DataFile> listed, DataFile[]? testData)
    {
        if (testData is null) return listed;
        HashSet<string> tested = [.. testData.Select(PlaceOf)];
        return listed.Where(file => !tested.Contains(PlaceOf(file)));
    }
}
