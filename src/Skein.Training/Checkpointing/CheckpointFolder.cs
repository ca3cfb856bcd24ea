using System.Globalization;
using System.Text;
using System.Text.RegularExpressions;
using Skein.Collectives.Files;

namespace Skein.Training.Checkpointing;

/// <summary>The checkpoints of one training by their steps: which are whole, which to go on from, and which to keep. Thread-safe.</summary>
/// <param name="storage">Where they are.</param>
internal sealed partial class CheckpointFolder(CheckpointStorage storage)
{
    // A training that began here and ended in a crash twice before it had written another one is not to try a third time.
    private const int MostAttempts = 2;
    private const string Attempts = "attempts";

    /// <summary>The storage that they are in.</summary>
    public CheckpointStorage Storage => storage;

    /// <summary>The steps of which there is something, the latest first; not all are whole.</summary>
    public IReadOnlyList<long> Steps() =>
    [
        .. storage.Folders().Select(static folder => FolderName().Match(folder)).Where(static match => match.Success)
            .Select(static match => long.Parse(match.Groups[1].Value, CultureInfo.InvariantCulture)).OrderDescending(),
    ];

    /// <summary>Those of them that have been completed, whatever has become of their files since; the latest first.</summary>
    public IEnumerable<long> CompletedSteps() => Steps().Where(step => storage.Files(NameOf(step)).ContainsKey(CheckpointIndex.FileName));

    /// <summary>The name of a checkpoint's folder.</summary>
    public static string NameOf(long step) => string.Create(CultureInfo.InvariantCulture, $"step-{step:D8}");

    /// <summary>Reads the index of a checkpoint that is whole, as far as can be seen without reading its values.</summary>
    /// <exception cref="InvalidDataException">It is not; says what is missing or wrong.</exception>
    public CheckpointIndex Read(long step)
    {
        string folder = NameOf(step), name = $"{storage.Name}/{folder}";
        IReadOnlyDictionary<string, long> files = storage.Files(folder);
        if (!files.TryGetValue(CheckpointIndex.FileName, out long length))
        {
            throw new InvalidDataException(
                $"{name} is no complete checkpoint: it has no {CheckpointIndex.FileName}, which is written last");
        }

        CheckpointIndex index =
            CheckpointIndex.Read(storage.ReadAll(folder, CheckpointIndex.FileName, length), $"{name}/{CheckpointIndex.FileName}");
        if (index.Step != step)
        {
            throw new InvalidDataException($"{name} holds the checkpoint after step {index.Step}: give the folder that name");
        }

        foreach ((string file, long expected) in index.Files)
        {
            if (files.TryGetValue(file, out long there) && there == expected) continue;
            string what = there == 0 ? "is missing" : $"has {there} bytes";
            throw new InvalidDataException($"{name}/{file} {what}, and was written with {expected}: the checkpoint is damaged");
        }

        return index;
    }

    /// <summary>Finds the latest checkpoint that is whole.</summary>
    /// <param name="passedOver">Told of each later one why it is not taken.</param>
    /// <returns>Null where there is none.</returns>
    public CheckpointIndex? Latest(Action<string> passedOver)
    {
        CheckpointIndex? suspect = null;
        foreach (long step in Steps())
        {
            try
            {
                CheckpointIndex index = Read(step);
                if (AttemptsOf(step) < MostAttempts) return index;
                suspect ??= index;
                passedOver($"{storage.Name}/{NameOf(step)} is passed over: the last {MostAttempts} jobs that went on from it have crashed");
            }
            catch (InvalidDataException error) when (!StoredFormat.IsNewer(error))
            {
                // What a crash has cut short is nothing to speak of.
                if (storage.Files(NameOf(step)).ContainsKey(CheckpointIndex.FileName)) passedOver(error.Message);
            }
        }

        // Better than to begin anew.
        return suspect;
    }

    /// <summary>Makes files that are there a checkpoint, and deletes what another one of the same step has left.</summary>
    public void Write(CheckpointIndex index)
    {
        string folder = NameOf(index.Step);
        storage.Write(folder, CheckpointIndex.FileName, new MemoryStream(index.Write()));
        storage.Delete(
            folder, [.. storage.Files(folder).Keys.Where(file => file != CheckpointIndex.FileName && !index.Files.ContainsKey(file))]);
        storage.Write("", "latest", new MemoryStream(Encoding.UTF8.GetBytes($"{folder}\n")));
    }

    /// <summary>Deletes what is neither among the latest nor to be kept for good, and what a crash has left before them.</summary>
    /// <param name="keep">How many of the latest stay, 1 or more; null: all.</param>
    /// <param name="keepEvery">Those of multiples of these steps stay; null: none of them for that.</param>
    public void Prune(int? keep, long? keepEvery)
    {
        if (keep is not { } count) return;
        // Each is a request to a bucket, and those that are kept for good may be thousands.
        long[] whole = [.. CompletedSteps().Take(count + 1)];
        if (whole.Length <= count) return;
        foreach (long step in Steps().Where(step => step < whole[count - 1] && (keepEvery is not { } every || step % every != 0)))
        {
            Delete(step);
        }
    }

    /// <summary>Counts that a job goes on from a checkpoint.</summary>
    public void Begin(long step) =>
        storage.Write(NameOf(step), Attempts, new MemoryStream(Encoding.UTF8.GetBytes($"{AttemptsOf(step) + 1}")));

    /// <summary>The job that went on from a checkpoint has got further, or has ended as it was to.</summary>
    public void Succeeded(long step) => storage.Delete(NameOf(step), [Attempts]);

    private int AttemptsOf(long step) =>
        storage.Files(NameOf(step)).TryGetValue(Attempts, out long length)
        && int.TryParse(
            Encoding.UTF8.GetString(storage.ReadAll(NameOf(step), Attempts, Math.Min(length, 9))), CultureInfo.InvariantCulture,
            out int count)
            ? count
            : 0;

    private void Delete(long step)
    {
        // Without its index it is none, whatever of the rest a crash leaves.
        storage.Delete(NameOf(step), [CheckpointIndex.FileName]);
        storage.Delete(NameOf(step), [.. storage.Files(NameOf(step)).Keys]);
    }

    [GeneratedRegex(@"^step-(\d{8,18})$")]
    private static partial Regex FolderName();
}
