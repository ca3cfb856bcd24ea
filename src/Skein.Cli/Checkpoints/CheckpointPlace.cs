using System.CommandLine;
using System.Globalization;
using Skein.Cli.Servers;
using Skein.Cli.Train;
using Skein.Collectives.Files;
using Skein.Training.Checkpointing;

namespace Skein.Cli.Checkpoints;

/// <summary>The storage that the checkpoints are in, and the step of the one that is meant.</summary>
/// <param name="Storage">All of them.</param>
/// <param name="Step">The one. Null: as the command sees fit.</param>
internal sealed record CheckpointPlace(CheckpointStorage Storage, long? Step)
{
    /// <summary>The address of the service that <c>s3://</c> buckets are in, where that is not Amazon's.</summary>
    public static readonly Option<string?> Endpoint = NewOption.Text(
        "--s3-endpoint", "URL", "Endpoint of an S3-compatible service: http://HOST:PORT or https://HOST:PORT [default: Amazon S3]");

    /// <summary>One of several, for the commands that look into one.</summary>
    public static readonly Option<long?> OneStep = NewOption.Number<long?>(
        "--step", "N", "Use the checkpoint saved after step N [default: the latest]");

    /// <summary>The same for the commands that look into all.</summary>
    public static readonly Option<long?> Any = NewOption.Number<long?>(
        "--step", "N", "Use only the checkpoint saved after step N [default: all]");

    private const string Folder = "step-";

    /// <summary>Makes the argument that names a place.</summary>
    public static Argument<string> Argument(string name = "DIR") => new(name)
    {
        Description = "Run directory, checkpoint directory, single step-N directory, or s3://BUCKET/PREFIX",
    };

    /// <summary>Returns where checkpoints are to be written, or have been.</summary>
    /// <param name="place">A folder, or a bucket with a prefix.</param>
    /// <param name="parsed">Has the endpoint.</param>
    /// <exception cref="UsageException">It cannot be one.</exception>
    public static CheckpointStorage Open(string place, ParseResult parsed)
    {
        if (LocalPath.SchemeOf(place) is not { } scheme) return new FolderStorage(place);
        if (scheme != "s3")
        {
            throw new UsageException(
                $"{scheme}:// storage is not supported: give a local folder or s3://BUCKET/PREFIX, "
                + $"with {Endpoint.Name} for an S3-compatible service");
        }

        string? endpoint = parsed.GetValue(Endpoint);
        Uri? address = null;
        if (endpoint is not null && !(Uri.TryCreate(endpoint, UriKind.Absolute, out address) && address.Scheme is "http" or "https"))
        {
            throw new UsageException($"{Endpoint.Name} is '{endpoint}': give http://HOST:PORT or https://HOST:PORT");
        }

        return Usage.Of(() => S3Storage.Open(place, address, ServerSyntax.ReadTimeout()));
    }

    /// <summary>Returns the one checkpoint that a path or URL names, without opening it.</summary>
    /// <exception cref="UsageException">The text cannot name a checkpoint.</exception>
    public static CheckpointSource Source(string place, ParseResult parsed)
    {
        if (!place.Contains("://", StringComparison.Ordinal)) return new CheckpointSource(place);
        (string storage, long? step) = Split(place.TrimEnd('/'));
        return new CheckpointSource(Open(storage, parsed), step);
    }

    /// <summary>Returns the place that an argument names, and the step that it or an option does.</summary>
    /// <exception cref="UsageException">There is no such folder, or the two name different steps.</exception>
    public static CheckpointPlace Read(ParseResult parsed, Argument<string> argument, Option<long?>? option = null)
    {
        string place = parsed.GetRequiredValue(argument).TrimEnd('/');
        bool isFolder = LocalPath.SchemeOf(place) is null;
        if (isFolder)
        {
            place = Path.GetFullPath(place);
            if (!Directory.Exists(place)) throw new UsageException($"there is no folder {place}");
            string inRun = Path.Combine(place, CheckpointSettings.FolderName);
            if (Directory.Exists(inRun)) place = inRun;
        }

        long? asked = option is null ? null : parsed.GetValue(option);
        (string storage, long? step) = Split(place);
        return asked is null || step is null || asked == step
            ? new CheckpointPlace(Open(storage, parsed), step ?? asked)
            : throw new UsageException($"{option!.Name} is {asked}, but {place} is the checkpoint of step {step}");
    }

    /// <summary>Opens the one that is meant, or else the latest.</summary>
    public Checkpoint Open() => Checkpoint.Open(Storage, Step);

    private static (string Storage, long? Step) Split(string place)
    {
        int name = place.LastIndexOf('/') + 1;
        return name > 0 && place[name..].StartsWith(Folder, StringComparison.Ordinal)
            && long.TryParse(place[(name + Folder.Length)..], NumberStyles.None, CultureInfo.InvariantCulture, out long step)
                ? (place[..(name - 1)], step)
                : (place, null);
    }
}
