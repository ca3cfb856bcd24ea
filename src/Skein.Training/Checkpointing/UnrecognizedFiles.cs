using System.Text.RegularExpressions;
using Skein.Training.Migrations;

namespace Skein.Training.Checkpointing;

/// <summary>
/// Finds the files in a checkpoint folder that belong to no checkpoint, such as a <c>.pt</c> file, so that a run does not silently restart
/// from step 0 beside saved weights.
/// </summary>
internal static partial class UnrecognizedFiles
{
    private const int MaxNamed = 5;

    /// <summary>Warns about unrecognized files, or refuses to resume if they may be the only saved state.</summary>
    /// <exception cref="InvalidDataException">There is no checkpoint to resume from, but files that look like one.</exception>
    public static void Check(CheckpointOptions options)
    {
        // The job wants to resume, but has no checkpoint, and so would start from step 0.
        bool startsAnew = options is { Resume: true, ResumeFrom: null } && !new CheckpointFolder(options.Storage).CompletedSteps().Any();
        string[] names = Find(options.Storage, insideSteps: startsAnew);
        bool mayBeState = names.Any(static name => WeightFileName().IsMatch(name));
        // A new run reads nothing from the folder.
        if (names.Length == 0 || !(options.Resume || mayBeState)) return;
        string description = Describe(options.Storage, names);
        if (startsAnew && mayBeState)
        {
            throw new InvalidDataException(
                $"there is no checkpoint to resume from, and {description}. Import a model file with 'skein checkpoint convert --from', or "
                + "move the files away to train from step 0");
        }

        options.Warn(description);
    }

    /// <summary>Returns a sentence that names the unrecognized files; null if there are none.</summary>
    public static string? Describe(CheckpointStorage storage) =>
        Find(storage, insideSteps: false) is [_, ..] names ? Describe(storage, names) : null;

    private static string[] Find(CheckpointStorage storage, bool insideSteps)
    {
        ILookup<bool, string> folders = storage.Folders().ToLookup(static folder => CheckpointFolder.StepOf(folder) is not null);
        IEnumerable<string> names = storage.Files("").Keys.Concat(folders[false].Select(static folder => $"{folder}/"))
            .Where(static name => !KnownTopLevelName().IsMatch(name));
        IEnumerable<string> inside =
            from folder in insideSteps ? folders[true] : []
            from file in storage.Files(folder).Keys
            where !KnownFileInStep().IsMatch(file)
            select $"{folder}/{file}";
        return [.. names.Concat(inside).Order(StringComparer.Ordinal)];
    }

    private static string Describe(CheckpointStorage storage, string[] names)
    {
        string more = names.Length > MaxNamed ? $" and {names.Length - MaxNamed} more" : "";
        string hint = names.Any(CheckpointMigration.Reads) && !new CheckpointFolder(storage).CompletedSteps().Any()
            ? " (a checkpoint of an earlier release: 'skein train --resume', or a Trainer with CheckpointOptions.Resume, migrates it)"
            : "";
        return $"{storage.Name} has files that belong to no current checkpoint: {string.Join(", ", names.Take(MaxNamed))}{more}{hint}";
    }

    // Hidden files and lost+found belong to the file system, trainer-N to a launched program's later trainers, and fold-N to folds.
    [GeneratedRegex(
        @"^(latest|(data-files|decisions|rollbacks)\.json|trainer-\d+/|(fold|rank-state)-\d+-.*|probe-\w+/"
        + @"|checkpoints\.lock.*|\..*|lost\+found/|.*\.tmp)$")]
    private static partial Regex KnownTopLevelName();

    [GeneratedRegex(@"^(part-.*\.safetensors|attempts|superseded|finished|\..*|.*\.tmp)$")]
    private static partial Regex KnownFileInStep();

    [GeneratedRegex(@"\.(ckpt|bin|pt|pth|dat|safetensors)$", RegexOptions.IgnoreCase)]
    private static partial Regex WeightFileName();
}
