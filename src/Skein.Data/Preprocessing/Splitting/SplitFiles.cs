using Skein.Collectives.Files;

namespace Skein.Data.Preprocessing;

/// <summary>The files of a folder or pattern, sorted into splits by their names and by the test data that the user has named.</summary>
/// <param name="Training">The files to train on; none only if the user has named all of them as test data.</param>
/// <param name="Validation">The files named like <c>valid.csv</c> or <c>dev/part-0.parquet</c>.</param>
/// <param name="Test">The files named like <c>test.csv</c>; none if the user has named the test data.</param>
internal sealed record SplitFiles(DataFile[] Training, DataFile[] Validation, DataFile[] Test)
{
    /// <summary>Sorts the files; returns null if all of them are training data.</summary>
    public static SplitFiles? Find(string path, string? testPath, List<Notice> notices)
    {
        List<Notice> found = [];
        IReadOnlyList<DataFile> all = LocalFiles.Find(path, found);
        HashSet<string> named = [.. (testPath is null ? [] : LocalFiles.Find(testPath, [])).Select(PlaceOf)];
        ILookup<bool, DataFile> isNamed = all.ToLookup(file => named.Contains(PlaceOf(file)));
        // Beside claims_train.csv, claims_test.csv is a split; on its own, blood_test.csv is not.
        bool hasTraining = all.Any(static file => RoleOf(file, anywhere: true) == RowRole.Training);
        ILookup<RowRole, DataFile> splits = isNamed[false].ToLookup(file => RoleOf(file, hasTraining) ?? RowRole.Training);
        if (!splits[RowRole.Training].Any()) splits = isNamed[false].ToLookup(static _ => RowRole.Training);
        if (splits[RowRole.Training].Count() == all.Count) return null;

        notices.AddRange(found);
        if (isNamed[true].Any()) notices.Add(NoticeCode.HeldOutRows, $"{NameOf(isNamed[true])} is test data, and is not trained on");
        if (testPath is not null && splits[RowRole.Test].Any())
        {
            notices.Add(NoticeCode.UnusedFile, $"left out {NameOf(splits[RowRole.Test])}: it is test data");
        }

        return new([.. splits[RowRole.Training]], [.. splits[RowRole.Validation]], testPath is null ? [.. splits[RowRole.Test]] : []);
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
        List<Notice> notices = [];
        SplitFiles? files = plan.Rules.HoldsOutFilesByName ? Find(path, testPath, notices) : null;
        if (files is null) return new(Table.Open(path, options), test);
        if (files.Training is []) return new(Table.Open(path, options), test) { TestsOnTrainingFiles = true };

        (Table? scored, Table? validation) = files.OpenHeldOut(plan, test, quiet, notices);
        DataFile[] read = validation is null ? files.Training : [.. files.Training, .. files.Validation];
        return new(Table.FromFiles(path, read, options), scored) { Validation = validation, Notices = notices };
    }

    private (Table? Test, Table? Validation) OpenHeldOut(TablePlan plan, Table? test, TableOptions options, List<Notice> notices)
    {
        if (OpenLabeled(Test) is { } named) test = Noted(named, isScored: true);
        if (OpenLabeled(Validation) is not { } held) return (test, null);
        if (test is null) return (Noted(held, isScored: true), null);
        if (plan is { IsScoredEarlier: false, ValidationSplit: null }) return (test, Noted(held, isScored: false));
        string option = plan switch { { Refit: true } => "--refit", { Folds: not null } => "--folds", _ => "--validation-split" };
        notices.Add(NoticeCode.UnusedFile, $"left out {held.Name}, because {option} chooses the rows");
        return (test, null);

        Table? OpenLabeled(DataFile[] split)
        {
            if (split.Length == 0) return null;
            var table = Table.FromFiles(NameOf(split), split, options);
            if (table.HasValues(plan.Roles.Target)) return table;
            notices.Add(NoticeCode.UnusedFile, $"left out {table.Name}: it has no values of '{plan.Roles.Target}'");
            return null;
        }

        Table Noted(Table table, bool isScored)
        {
            notices.Add(SplitNames.NotePurpose(table.Name, isScored));
            return table;
        }
    }

    /// <summary>Returns the split that a file's path names, or null. The outermost name decides, as in test/train-delays.csv.</summary>
    /// <param name="file">The file.</param>
    /// <param name="anywhere">Whether a word counts among others too, as in claims_test.csv.</param>
    public static RowRole? RoleOf(DataFile file, bool anywhere) => file.Folder.Split('/').Append(Path.GetFileName(file.Name))
        .Select(name => anywhere ? SplitNames.LastIn(name) : SplitNames.HeldOut(name)).FirstOrDefault(static role => role is not null);
}
