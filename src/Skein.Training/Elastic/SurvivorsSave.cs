using System.Diagnostics;
using Skein.Collectives;
using Skein.Training.Checkpointing;
using static TorchSharp.torch;

namespace Skein.Training.Elastic;

/// <summary>
/// Saves a checkpoint when an elastic job stops between two fits. One surviving rank, the writer, writes all files. It already has the
/// common state. For the per-rank state, such as compression residuals, it broadcasts the number of one file at a time, and the other ranks
/// send that file's tensors.
/// </summary>
/// <remarks>
/// If fewer than the minimum of workers survive, the job waits for replacements, and saves a replicated model after 30 seconds. The
/// survivors also save, and the job ends, if files that they must read again have changed.
/// </remarks>
/// <param name="group">The process group of the survivors.</param>
/// <param name="copies">The per-rank state that the survivors hold.</param>
/// <param name="writer">The rank that writes.</param>
internal sealed class SurvivorsSave(ProcessGroup group, RankCopies copies, int writer)
{
    // The writer broadcasts a file's number, NoFile when it has finished, or StillWriting as a heartbeat.
    private const int NoFile = -1, StillWriting = -2;

    // Shorter than any job's timeout.
    private static readonly TimeSpan HeartbeatInterval = TimeSpan.FromSeconds(0.5);

    // After this time the storage counts as hung, and the other ranks time out.
    private static readonly TimeSpan LongestSave = TimeSpan.FromHours(1);

    // The writer's main thread and its heartbeat thread must not use the group at the same time.
    private readonly Lock gate = new();
    private readonly RankCopies.Bundle[][] files = GroupIntoFiles(copies);
    private readonly List<StateTensor> fetched = [];
    private readonly Dictionary<PartMetadata, Tensor> values = [];
    private int currentFile = NoFile;

    /// <summary>Returns the saved step on every rank; null if nothing was saved. Collective.</summary>
    /// <param name="group">The process group of the survivors.</param>
    /// <param name="state">The state that the survivors have exchanged.</param>
    /// <param name="emergency">Writes the checkpoint; null on a rank that does not know the job's checkpoint settings.</param>
    public static long? Run(ProcessGroup group, TrainingState? state, EmergencyCheckpoint? emergency)
    {
        int writer = Array.IndexOf(group.GatherObjects(emergency is not null), true);
        if (writer < 0 || state is null) return null;
        var copies = RankCopies.AllGather(group, state.InMemory);
        var save = new SurvivorsSave(group, copies, writer);
        long? written = null;
        if (group.Rank == writer) written = save.Write(state, emergency!);
        else save.Serve();
        // No other rank retries a failed save, because it would fail in the same way.
        return group.GatherObjects(written).Max();
    }

    /// <summary>Groups the per-rank state to save into one file for each former rank.</summary>
    private static RankCopies.Bundle[][] GroupIntoFiles(RankCopies copies)
    {
        // Once a copy is lost, no resume is exact. Averaged state is then saved only as its mean, which is much faster.
        int surviving = copies.Bundles.DistinctBy(static bundle => bundle.Label.Copy).Count();
        IEnumerable<RankCopies.Bundle> saved = copies.Bundles
            .Where(bundle => bundle.Label.Copies == copies.Bundles[0].Label.Copies)
            .Where(bundle => bundle.Label.Copies == surviving || bundle.Label.Rule != StateRule.Averaged);
        return [.. saved.GroupBy(static bundle => bundle.Label.Owner).Select(static file => file.ToArray())];
    }

    private static PartMetadata[] Describe(RankCopies.Bundle[] file) =>
        [.. file.SelectMany(static bundle => bundle.Parts, static (bundle, part) => part.Metadata.ShiftCopy(bundle.Label.Copy))];

    private long? Write(TrainingState state, EmergencyCheckpoint emergency)
    {
        using var ended = new ManualResetEventSlim();
        var heartbeats = new Thread(() => SendHeartbeats(ended)) { IsBackground = true, Name = "skein last save" };
        heartbeats.Start();
        long? step;
        try
        {
            step = emergency.Write(state, new(Array.ConvertAll(files, Describe), Fetch));
        }
        finally
        {
            ended.Set();
            heartbeats.Join();
        }

        ReleaseFile();
        BroadcastRequest(NoFile);
        return step;
    }

    /// <summary>Keeps the other ranks waiting, because storing one file may take longer than the timeout.</summary>
    private void SendHeartbeats(ManualResetEventSlim ended)
    {
        long start = Stopwatch.GetTimestamp();
        try
        {
            while (!ended.Wait(HeartbeatInterval) && Stopwatch.GetElapsedTime(start) < LongestSave)
            {
                lock (gate) BroadcastRequest(StillWriting);
            }
        }
        catch (Exception error) when (error is SkeinException or ObjectDisposedException)
        {
            // The writer's next request fails in the same way.
        }
    }

    /// <summary>Sends the writer the tensors of each file that it requests, until it has finished.</summary>
    private void Serve()
    {
        for (int file = BroadcastRequest(NoFile); file != NoFile; file = BroadcastRequest(NoFile))
        {
            if (file != StillWriting) MoveToWriter(file);
        }
    }

    private Tensor Fetch(int file, PartMetadata wanted)
    {
        if (file == currentFile) return values[wanted];
        ReleaseFile();
        lock (gate)
        {
            currentFile = BroadcastRequest(file);
            fetched.AddRange(MoveToWriter(file));
        }

        foreach (StateTensor part in fetched) values[PartMetadata.Of(part)] = part.Value;
        return values[wanted];
    }

    private List<StateTensor> MoveToWriter(int file) => copies.Move(files[file].Select(bundle => (bundle, writer)));

    private void ReleaseFile()
    {
        StateMemory.Release(fetched, retained: copies.LocalParts);
        fetched.Clear();
        values.Clear();
    }

    /// <summary>Broadcasts the writer's request, and returns it. The other ranks' argument is ignored. Collective.</summary>
    private int BroadcastRequest(int file)
    {
        Span<int> number = [file];
        group.Broadcast(number, writer);
        return number[0];
    }
}
