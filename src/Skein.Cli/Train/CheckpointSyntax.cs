using System.CommandLine;
using Skein.Cli.Checkpoints;
using Skein.Hosting;
using Skein.Training.Checkpointing;

namespace Skein.Cli.Train;

/// <summary>The options for saving and resuming a run.</summary>
internal static class CheckpointSyntax
{
    private const double UsualGrace = 30;
    private const double LongestGrace = 86_400;

    private static readonly Option<string?> Directory = NewOption.Text(
        "--checkpoint-dir", "DIR",
        "Checkpoint location: a directory or s3://BUCKET/PREFIX [default: checkpoints/ in the run directory]");

    private static readonly Option<long?> Every = NewOption.Number<long?>("--checkpoint-every", "K", "Save a checkpoint every K steps");

    private static readonly Option<bool> Resume = NewOption.Flag(
        "--resume", "Resume from the latest checkpoint, if there is one");

    private static readonly Option<string?> ResumeFrom = NewOption.Text(
        "--resume-from", "CHECKPOINT",
        "Resume from this checkpoint: a step-N directory, or a run or checkpoint directory for its latest; may be on s3://");

    private static readonly Option<bool> Synchronous = NewOption.Flag(
        "--checkpoint-sync", "Block training while a checkpoint is written, instead of writing it in the background");
    private static readonly Option<int?> Keep = NewOption.Number<int?>("--keep", "N", "Keep only the latest N checkpoints [default: all]");
    private static readonly Option<long?> KeepEvery = NewOption.Number<long?>(
        "--keep-every", "K", "With --keep, also keep checkpoints whose step is a multiple of K");

    /// <summary>The time that ranks have to save before they are ended.</summary>
    public static readonly Option<double?> Grace = NewOption.Number<double?>(
        "--grace", "SECONDS", $"Time allowed for saving a checkpoint after SIGTERM (preemption) [default: {UsualGrace}]");

    /// <summary>The options of strategies whose workers save what they have learned.</summary>
    public static IReadOnlyList<Option> All { get; } =
        [Directory, CheckpointPlace.Endpoint, Every, Resume, ResumeFrom, Synchronous, Keep, KeepEvery, Grace];

    /// <summary>Reads the options.</summary>
    /// <exception cref="UsageException">Something does not fit.</exception>
    public static CheckpointSettings Read(ParseResult parsed)
    {
        var settings = new CheckpointSettings(
            parsed.GetValue(Directory) is { } directory ? CheckpointPlace.Open(directory, parsed) : null,
            parsed.GetValue(Every) is { } every ? Usage.AtLeast(Every.Name, every, 1) : null,
            parsed.GetValue(Resume), parsed.GetValue(Synchronous),
            parsed.GetValue(Keep) is { } keep ? (int)Usage.AtLeast(Keep.Name, keep, 1) : null,
            parsed.GetValue(KeepEvery) is { } keepEvery ? Usage.AtLeast(KeepEvery.Name, keepEvery, 1) : null,
            ReadGrace(parsed))
        {
            ResumeFrom = parsed.GetValue(ResumeFrom) is { } source ? CheckpointPlace.Source(source, parsed) : null,
        };
        if (parsed.GetValue(CheckpointPlace.Endpoint) is not null && settings.Storage is null or FolderStorage
            && settings.ResumeFrom?.Storage is null or FolderStorage)
        {
            throw new UsageException($"{CheckpointPlace.Endpoint.Name} needs {Directory.Name} s3://BUCKET/PREFIX");
        }

        return settings is { KeepEvery: not null, Keep: null }
            ? throw new UsageException($"{KeepEvery.Name} needs {Keep.Name} N: without it all checkpoints are kept")
            : settings;
    }

    /// <summary>Reads how long saving may take after a SIGTERM.</summary>
    /// <exception cref="UsageException">It is out of range.</exception>
    public static TimeSpan ReadGrace(ParseResult parsed) =>
        TimeSpan.FromSeconds(Usage.Within(Grace.Name, parsed.GetValue(Grace) ?? UsualGrace, 0, LongestGrace));

    /// <summary>Returns the training, if it is clear where it would go on from.</summary>
    /// <exception cref="UsageException">It is to go on, and names no place.</exception>
    public static TrainOptions Checked(TrainOptions options)
    {
        string? run = options.RunDirectory ?? Environment.GetEnvironmentVariable("SKEIN_RUN_DIR");
        return options.Checkpoints is { Resume: true, Storage: null } && string.IsNullOrEmpty(run)
            ? throw new UsageException(
                $"{Resume.Name} needs {CommonOptions.RunDirectory.Name} DIR (the run to resume) "
                + $"or {Directory.Name} DIR (its checkpoints)")
            : options;
    }

    /// <summary>Refuses what the workers' trainers would refuse, before they have replaced the other files of an earlier run.</summary>
    /// <exception cref="UsageException">The run would overwrite checkpoints, or cannot resume from where it is told to.</exception>
    public static void CheckUnused(TrainOptions options)
    {
        CheckpointSettings settings = options.Checkpoints;
        try
        {
            // Without a run directory there will be a new one, which has no checkpoints.
            if (settings.Storage is null && options.RunDirectory is null) settings.ResumeFrom?.Open();
            else settings.ToOptions(options.RunDirectory ?? "", options).CheckResume();
        }
        catch (InvalidDataException error)
        {
            throw new UsageException(error.Message);
        }

        if (options is not { Checkpoints.Storage: null, RunDirectory: { } run } || settings.Continues(run)) return;
        if (Checkpoint.CompletedSteps(new FolderStorage(Path.Combine(run, CheckpointSettings.FolderName))) is not [> 0 and var last, ..])
        {
            return;
        }

        // Of a job that still runs, that is what there is to say.
        RunDirectoryLock.Take(run).Dispose();
        throw new UsageException(
            $"{run} has the checkpoints of an earlier run, up to step {last}: continue it with {Resume.Name}, "
            + $"or choose another {CommonOptions.RunDirectory.Name}");
    }
}

/// <summary>The settings for saving a training, as they were asked for.</summary>
/// <param name="Storage">Where they are. Null: in the run's folder of checkpoints.</param>
/// <param name="Every">The steps between two, 1 or more. Null: only where a signal asks for one.</param>
/// <param name="Resume">True when the training goes on from the last one.</param>
/// <param name="IsSynchronous">True when training waits for the disk.</param>
/// <param name="Keep">The number of the latest that are kept, 1 or more. Null: all.</param>
/// <param name="KeepEvery">Those of multiples of these steps are kept too.</param>
/// <param name="Grace">The longest that a worker goes on after a SIGTERM.</param>
internal sealed record CheckpointSettings(
    CheckpointStorage? Storage, long? Every, bool Resume, bool IsSynchronous, int? Keep, long? KeepEvery, TimeSpan Grace)
{
    /// <summary>The name of the folder in a run directory.</summary>
    public const string FolderName = "checkpoints";

    /// <summary>The one checkpoint to resume from; null for none.</summary>
    public CheckpointSource? ResumeFrom { get; init; }

    /// <summary>Returns the storage of a run's checkpoints.</summary>
    public CheckpointStorage StorageOf(string runDirectory) => Storage ?? new FolderStorage(Path.Combine(runDirectory, FolderName));

    /// <summary>Tells whether the run continues the one whose files are in its directory, so that their lines are kept.</summary>
    /// <param name="runDirectory">The directory that was asked for; null for the launcher's, or a new one.</param>
    public bool Continues(string? runDirectory) => Resume
        || ((runDirectory ?? Environment.GetEnvironmentVariable("SKEIN_RUN_DIR")) is { Length: > 0 } run
            && ResumeFrom?.IsIn(StorageOf(run)) == true);

    /// <summary>Converts these settings to <see cref="CheckpointOptions"/>.</summary>
    /// <param name="runDirectory">The run's, the same for all workers.</param>
    /// <param name="options">The training's.</param>
    public CheckpointOptions ToOptions(string runDirectory, TrainOptions options) =>
        new(StorageOf(runDirectory))
        {
            EverySteps = Every,
            Resume = Resume,
            ResumeFrom = ResumeFrom,
            IsSynchronous = IsSynchronous,
            Keep = Keep,
            KeepEvery = KeepEvery,
            Note = new CheckpointNote(
                options.Workload.Name, options.Model, string.Join(' ', ThisCommand.Read().Arguments[ThisCommand.HostArguments..]),
                options.Strategy.Name, TrainConfiguration.Of(options).Mesh),
            Warned = CommandLine.Report,
            // A resume is progress; finding nothing may be a mistake.
            Resumed = static result => Console.Error.WriteLine(result.Step is null ? $"{CommandLine.Prefix}{result}" : $"{result}"),
            Completed = index => RunDirectory.AddCheckpoint(runDirectory, index, Storage?.Name),
        };
}
