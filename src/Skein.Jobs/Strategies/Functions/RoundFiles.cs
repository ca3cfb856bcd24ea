using System.Globalization;
using System.Text.Json;

namespace Skein.Jobs.Strategies.Functions;

/// <summary>
/// A job's safetensors files in the shared storage. Each is written atomically, and its name determines its content, so a repeated or late
/// invocation can only rewrite what is there. Thread-safe.
/// </summary>
internal sealed class RoundFiles(CheckpointStorage storage, long jobId)
{
    private const string StepPrefix = "step-", BasePrefix = "base-";
    private const string Stop = "stop", Progress = "progress.json";
    private const int LargestProgress = 4 * Invocation.SizeLimit;

    // A read ends with its file.
    private const long WholeFile = 1L << 42;

    private readonly string folder = $"job-{jobId:x12}";

    /// <summary>Returns the name of the parameters that the driver has synchronized.</summary>
    public static string Synchronized(StateKey key) => NameOf(key, "synchronized.safetensors");

    /// <summary>Returns the name of a worker's trainable parameters and buffers.</summary>
    public static string Model(StateKey key, int worker) => NameOf(key, $"worker-{worker}.model.safetensors");

    /// <summary>Returns the name of a worker's optimizer state, position and random generator.</summary>
    public static string Optimizer(StateKey key, int worker) => NameOf(key, $"worker-{worker}.optimizer.safetensors");

    public void Write(string name, IEnumerable<(string Name, Tensor Value)> tensors)
    {
        using var temporary = new TemporaryDirectory("skein-round-");
        string path = temporary.PathOf(name);
        SafeTensors.Write(path, tensors);
        using FileStream content = File.OpenRead(path);
        storage.Write(folder, name, content);
    }

    /// <summary>Enumerates a file's tensors, which the caller disposes.</summary>
    /// <exception cref="FileNotFoundException">The storage does not have the file.</exception>
    public IEnumerable<(string Name, Tensor Value)> Read(string name)
    {
        using var temporary = new TemporaryDirectory("skein-round-");
        string path = temporary.PathOf(name);
        Download(name, path);
        foreach ((string Name, Tensor Value) tensor in SafeTensors.Read(path)) yield return tensor;
    }

    /// <summary>Stores the driver's <see cref="DataListing"/>, which can be too long for a request.</summary>
    public void WriteListing(byte[] content) => storage.Write(folder, DataListing.FileName, new MemoryStream(content));

    /// <exception cref="FileNotFoundException">The storage does not have the list.</exception>
    public byte[] ReadListing() => ReadBytes(DataListing.FileName, DataListing.LargestFile);

    /// <summary>Asks a round's invocations to save and answer. No platform lets a second request reach a running one.</summary>
    public void RequestStop(StateKey until) => storage.Write(folder, NameOf(until, Stop), new MemoryStream([1]));

    public void WithdrawStop(StateKey until) => storage.Delete(folder, [NameOf(until, Stop)]);

    public bool IsStopRequested(StateKey until)
    {
        try
        {
            storage.Read(folder, NameOf(until, Stop), 0, stackalloc byte[1]);
            return true;
        }
        catch (Exception error) when (error is IOException or UnauthorizedAccessException)
        {
            // S3 answers 403 for a missing key unless the whole bucket may be listed.
            return false;
        }
    }

    public void WriteProgress(RoundProgress round)
    {
        using var content = new MemoryStream(JsonSerializer.SerializeToUtf8Bytes(round, Invocation.Json));
        storage.Write(folder, NameOf(round.Request.From, Progress), content);
    }

    /// <summary>Returns the stopped round that began at a state; null if there is none, or if its files are gone.</summary>
    public RoundProgress? FindProgress(StateKey from)
    {
        IReadOnlyDictionary<string, long> stored = storage.Files(folder);
        if (!stored.ContainsKey(NameOf(from, Progress))) return null;
        byte[] content = ReadBytes(NameOf(from, Progress), LargestProgress);
        if (ForeignJson.ParseOrNull<RoundProgress>(content, Invocation.Json) is not { Request: { }, Workers: { } } round) return null;
        IEnumerable<int> stepped = Enumerable.Range(0, round.Workers.Length).Where(round.HasStepped);
        return stepped.All(worker => stored.ContainsKey(Model(round.Workers[worker].Reached, worker))) ? round : null;
    }

    /// <summary>Stores a file of the base model under its SHA-256, unless an earlier start of the job has.</summary>
    public void WriteBaseFile(string checksum, string path)
    {
        if (storage.Files(folder).ContainsKey(BasePrefix + checksum)) return;
        using FileStream content = File.OpenRead(path);
        storage.Write(folder, BasePrefix + checksum, content);
    }

    /// <summary>Downloads a file of the base model.</summary>
    /// <exception cref="InvalidDataException">It has another SHA-256.</exception>
    public void ReadBaseFile(string checksum, string path)
    {
        Download(BasePrefix + checksum, path);
        if (ModelFiles.Sha256(path) == checksum) return;
        throw new InvalidDataException(
            $"{storage.Name}/{folder}/{BasePrefix}{checksum}, the base model's {Path.GetFileName(path)}, does not have that checksum: "
            + "delete it, and pass --resume to store it again");
    }

    public void DeleteAll() => storage.Delete(folder, [.. storage.Files(folder).Keys]);

    /// <summary>Deletes the files of all other steps.</summary>
    public void KeepOnly(params long[] steps)
    {
        string[] kept = [.. steps.Select(static step => string.Create(CultureInfo.InvariantCulture, $"{StepPrefix}{step}."))];
        storage.Delete(folder, [.. storage.Files(folder).Keys.Where(name => name.StartsWith(StepPrefix, StringComparison.Ordinal)
            && !kept.Any(prefix => name.StartsWith(prefix, StringComparison.Ordinal)))]);
    }

    private static string NameOf(StateKey key, string kind) =>
        string.Create(CultureInfo.InvariantCulture, $"{StepPrefix}{key.Step}.{key.Driver:x12}.{kind}");

    private byte[] ReadBytes(string name, int limit)
    {
        using var temporary = new TemporaryDirectory("skein-round-");
        string path = temporary.PathOf(name);
        Download(name, path);
        return BoundedFile.ReadAllBytes(path, limit);
    }

    private void Download(string name, string path)
    {
        try
        {
            using Stream content = storage.OpenRead(folder, name, 0, WholeFile);
            using FileStream file = File.Create(path);
            content.CopyTo(file);
        }
        catch (IOException error)
        {
            if (storage.Files(folder).ContainsKey(name)) throw;
            throw new FileNotFoundException(
                $"{storage.Name}/{folder}/{name} is missing: the driver and the functions must share --storage, and a resumed job needs "
                + "the storage that it began with",
                error);
        }
    }
}
