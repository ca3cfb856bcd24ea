using System.CommandLine;
using Skein.Core.Files;
using Skein.Core.Runs;
using Skein.Jobs.Settings;
using Skein.Training.Checkpointing;

namespace Skein.Cli.Checkpoints;

/// <summary>The storage that the checkpoints are in, and the step of the one that is meant.</summary>
/// <param name="Storage">All of them.</param>
/// <param name="Step">The one. Null: as the command sees fit.</param>
internal sealed record CheckpointPlace(CheckpointStorage Storage, long? Step)
{
    /// <summary>The address of the service that <c>s3://</c> buckets are in, where that is not Amazon's.</summary>
    public static readonly Option<string?> Endpoint = JobFlags.Get<string?>("--s3-endpoint");

    /// <summary>One of several, for the commands that look into one.</summary>
    public static readonly Option<long?> OneStep = NewOption.Number<long?>(
        "--step", "N", "Use the checkpoint saved after step N [default: the latest]");

    /// <summary>The same for the commands that look into all.</summary>
    public static readonly Option<long?> Any = NewOption.Number<long?>(
        "--step", "N", "Use only the checkpoint saved after step N [default: all]");

    /// <summary>The place of the commands that take one.</summary>
    public static readonly Argument<string> Location = Argument();

    /// <summary>Makes the argument that names a place.</summary>
    public static Argument<string> Argument(string name = "DIR") => new(name)
    {
        Description = "Run directory, checkpoint directory, single step-N directory, or URL (s3://, az://)",
    };

    /// <summary>Returns where checkpoints are to be written, or have been.</summary>
    /// <param name="place">A folder, or a bucket with a prefix.</param>
    /// <param name="parsed">Has the endpoint.</param>
    /// <exception cref="UsageException">It cannot be one.</exception>
    public static CheckpointStorage Open(string place, ParseResult parsed) =>
        Usage.Of(() => CheckpointLocation.Open(place, parsed.GetValue(Endpoint)));

    /// <summary>Returns the place that an argument names, and the step that it or an option does.</summary>
    /// <exception cref="UsageException">There is no such folder, or the two name different steps.</exception>
    public static CheckpointPlace Read(ParseResult parsed, Argument<string> argument, Option<long?> option) => Usage.Of(() =>
    {
        string place = parsed.GetRequiredValue(argument).TrimEnd('/', Path.DirectorySeparatorChar);
        bool isFolder = LocalPath.SchemeOf(place) is null;
        if (isFolder)
        {
            place = Path.GetFullPath(place);
            if (SavedWeights.AreAt(place))
            {
                throw new UsageException(
                    $"{place} holds a model's weights, not checkpoints: import it with skein checkpoint convert --from");
            }

            if (!Directory.Exists(place)) throw new UsageException($"there is no folder {place}");
            string inRun = Path.Combine(place, RunFiles.CheckpointFolder);
            if (Directory.Exists(inRun)) place = inRun;
        }
        else if (Open(place, parsed).Folders().Contains(RunFiles.CheckpointFolder))
        {
            place = $"{place}/{RunFiles.CheckpointFolder}";
        }

        long? asked = parsed.GetValue(option);
        (string storage, long? step) = CheckpointLocation.Split(place);
        return asked is null || step is null || asked == step
            ? new CheckpointPlace(Open(storage, parsed), step ?? asked)
            : throw new UsageException($"{option.Name} is {asked}, but {place} is the checkpoint of step {step}");
    });

    /// <summary>Opens the one that is meant, or else the latest.</summary>
    public Checkpoint Open() => Checkpoint.Open(Storage, Step);
}
