using System.Diagnostics;
using Skein.Training.Checkpointing;
using Skein.Training.Checkpointing.Transfer;
using static TorchSharp.torch;

namespace Skein.Training.Elastic;

/// <summary>
/// Saves a checkpoint when an elastic job is told to stop after its ranks have changed, and before they train again. The survivors have
/// exchanged their state, but may be too few to train, so one of them, the "writer", writes all files.
/// </summary>
/// <remarks>
/// <para>
/// The writer already has all shards and replicated tensors. It lacks the per-rank state, such as compression residuals, of which each
/// former rank had its own copy. Each copy goes into its own file, and the writer fetches only one file's tensors at a time:
/// 1. The writer runs <see cref="Write"/>. When it needs a file's tensors, <see cref="Fetch"/> broadcasts that file's number.
/// 2. The other ranks run <see cref="Serve"/>. They wait for such a number, and send the tensors of that file that they hold.
/// 3. The writer broadcasts <see cref="NoFile"/>, and all ranks return.
/// </para>
/// <para>
/// A job also saves and ends if data files that the survivors must read again have changed. A job that only waits for replacement workers
/// saves through <see cref="IdleState"/> instead.
/// </para>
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
    // The contents of each file. A bundle is one former rank's tensors with one resharding rule.
    private readonly RankCopies.Bundle[][] files = GroupIntoFiles(copies);
    // On the writer: the tensors of the current file, and their values by description.
    private readonly List<StateTensor> fetched = [];
    private readonly Dictionary<PartMetadata, Tensor> fetchedValues = [];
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

    /// <summary>Writes the checkpoint on the writer, and then releases the other ranks.</summary>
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

    /// <summary>Sends the writer the tensors of each file that it requests, until it has finished.</summary>
    private void Serve()
    {
        for (int file = BroadcastRequest(NoFile); file != NoFile; file = BroadcastRequest(NoFile))
        {
            if (file != StillWriting) MoveToWriter(file);
        }
    }

    /// <summary>Returns one tensor of a file that is being written. The first call for a file fetches all of its tensors.</summary>
    private Tensor Fetch(int file, PartMetadata wanted)
    {
        if (file == currentFile) return fetchedValues[wanted];
        ReleaseFile();
        lock (gate)
        {
            currentFile = BroadcastRequest(file);
            fetched.AddRange(MoveToWriter(file));
        }

        foreach (StateTensor part in fetched) fetchedValues[PartMetadata.Of(part)] = part.Value;
        return fetchedValues[wanted];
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

    /// <summary>Groups the per-rank state to save into one file for each former rank.</summary>
    private static RankCopies.Bundle[][] GroupIntoFiles(RankCopies copies)
    {
        // A bundle's label says that the former rank Owner had copy number Copy, out of Copies. Once a copy is lost, no resume is exact.
        // State that a resume would average is then left out here and saved only as its mean, which is much faster.
        int survivingCopies = copies.Bundles.DistinctBy(static bundle => bundle.Label.Copy).Count();
        IEnumerable<RankCopies.Bundle> saved = copies.Bundles
            .Where(bundle => bundle.Label.Copies == copies.Bundles[0].Label.Copies)
            .Where(bundle => bundle.Label.Copies == survivingCopies || bundle.Label.Rule != StateRule.Averaged);
        return [.. saved.GroupBy(static bundle => bundle.Label.Owner).Select(static file => file.ToArray())];
    }

    /// <summary>Describes a file's tensors. A bundle describes them as copy 0, so they get their real copy number here.</summary>
    private static PartMetadata[] Describe(RankCopies.Bundle[] file) =>
        [.. file.SelectMany(static bundle => bundle.Parts, static (bundle, part) => part.Metadata.ShiftCopy(bundle.Label.Copy))];

    private List<StateTensor> MoveToWriter(int file) => copies.Move(files[file].Select(bundle => (bundle, writer)));

    private void ReleaseFile()
    {
        StateMemory.Release(fetched, retained: copies.LocalParts);
        fetched.Clear();
        fetchedValues.Clear();
    }

    /// <summary>Broadcasts the writer's request, and returns it. The other ranks' argument is ignored. Collective.</summary>
    private int BroadcastRequest(int file) => ValueCollectives.Broadcast(group, file, writer);
}
