using Skein.Collectives;
using Skein.Training.Checkpointing;
using static TorchSharp.torch;

namespace Skein.Training.Elastic;

/// <summary>Lets one survivor write the exchanged state. It fetches the other ranks' own state one file at a time.</summary>
internal sealed class SurvivorsSave
{
    private const int NoFile = -1;

    private readonly ProcessGroup group;
    private readonly RankCopies copies;
    private readonly int writer;
    private readonly RankCopies.Bundle[][] files;
    private readonly List<StateTensor> received = [];
    private readonly Dictionary<HeldPart, Tensor> values = [];
    private int current = NoFile;

    private SurvivorsSave(ProcessGroup group, RankCopies copies, int writer)
    {
        this.group = group;
        this.copies = copies;
        this.writer = writer;
        // Once a copy is lost, no resume is exact, and the mean is saved much sooner.
        int surviving = copies.Bundles.DistinctBy(static bundle => bundle.Label.Copy).Count();
        IEnumerable<RankCopies.Bundle> saved = copies.Bundles
            .Where(bundle => bundle.Label.Copies == copies.Bundles[0].Label.Copies)
            .Where(bundle => bundle.Label.Copies == surviving || bundle.Label.Rule != StateRule.Averaged);
        files = [.. saved.GroupBy(static bundle => bundle.Label.Owner).Select(static file => file.ToArray())];
    }

    /// <summary>Returns the saved step on every rank; null if nothing was saved. Collective.</summary>
    /// <param name="group">The survivors.</param>
    /// <param name="state">The result of their exchange.</param>
    /// <param name="emergency">Null on a rank that does not know the job's checkpoints.</param>
    public static long? Run(ProcessGroup group, TrainingState? state, EmergencyCheckpoint? emergency)
    {
        int writer = Array.IndexOf(group.GatherObjects(emergency is not null), true);
        if (writer < 0 || state is null) return null;
        var copies = RankCopies.Gather(group, state.InMemory);
        var save = new SurvivorsSave(group, copies, writer);
        long? written = null;
        if (group.Rank == writer) written = save.Write(state, emergency!);
        else save.Serve();
        // If the writer has failed, so would the others.
        return group.GatherObjects(written).Max();
    }

    private static HeldPart[] Describe(RankCopies.Bundle[] file) =>
        [.. file.SelectMany(static bundle => bundle.Parts, static (bundle, part) => part.Held.ShiftCopy(bundle.Label.Copy))];

    private long? Write(TrainingState state, EmergencyCheckpoint emergency)
    {
        long? step = emergency.Write(state, new(Array.ConvertAll(files, Describe), Fetch));
        Request(NoFile);
        return step;
    }

    private void Serve()
    {
        for (int file = Request(NoFile); file != NoFile; file = Request(NoFile))
        {
            foreach (CollectiveHandle send in files[file].SelectMany(bundle => copies.Send(bundle, writer))) send.Wait();
        }
    }

    private Tensor Fetch(int file, HeldPart wanted)
    {
        if (file == current) return values[wanted];
        current = Request(file);
        foreach (RankCopies.Bundle bundle in files[file])
        {
            StateTensor[] parts = copies.Receive(bundle);
            if (!bundle.Holders.Contains(writer)) received.AddRange(parts);
            foreach (StateTensor part in parts) values[HeldPart.Of(part.Name, part.Type, part.Placement)] = part.Value;
        }

        return values[wanted];
    }

    /// <summary>Frees the last file's tensors, and returns the file that the writer asks for. Collective.</summary>
    private int Request(int file)
    {
        foreach (StateTensor part in received) part.Value.Dispose();
        received.Clear();
        values.Clear();
        Span<int> number = [file];
        group.Broadcast(number, writer);
        return number[0];
    }
}
