using System.Runtime.ExceptionServices;
using System.Runtime.InteropServices;
using Skein.Workloads.Trees.Federated;

namespace Skein.Workloads.Trees;

/// <summary>Carries LightGBM's collectives between boosters.</summary>
/// <param name="peers">The boosters that grow the trees; null for one that is alone.</param>
/// <param name="federation">Extends their sums to the federation of which they are one site; null for none.</param>
internal sealed unsafe class TreeNetwork(IBoosterPeers? peers, SiteReduction? federation = null)
{
    // LightGBM's callbacks have no context argument, and its own network state belongs to the thread as well.
    [ThreadStatic]
    private static TreeNetwork? current;

    private byte[] buffer = [];
    private ExceptionDispatchInfo? failure;

    /// <summary>Whether every booster has all rows. Nothing is then added up, and they divide only the search for splits.</summary>
    public bool IsReplicated { get; init; }

    /// <summary>The index of this booster's share of the rows.</summary>
    public int Rank => IsReplicated ? 0 : Machine;

    /// <summary>The number of shares of the rows.</summary>
    public int Size => IsReplicated ? 1 : Machines;

    /// <summary>The number of boosters.</summary>
    public int Machines => peers?.Size ?? 1;

    /// <summary>The parameters that make a booster use this network.</summary>
    public string Parameters => $"tree_learner=data pre_partition=true num_machines={Machines}";

    /// <summary>The number of LightGBM's collectives so far.</summary>
    public long Calls { get; private set; }

    /// <summary>The bytes of this rank's histograms so far, with their zeros.</summary>
    public long HistogramBytes { get; private set; }

    public SiteReduction? Federation => federation;

    private int Machine => peers?.Rank ?? 0;

    /// <summary>Returns the start of a buffer, which is first replaced if it is too short.</summary>
    public static Span<byte> Reserve(ref byte[] memory, int bytes)
    {
        if (memory.Length < bytes) memory = new byte[bytes];
        return memory.AsSpan(0, bytes);
    }

    /// <summary>Runs calls to LightGBM that communicate. All ranks call it.</summary>
    public T Run<T>(Func<T> work)
    {
        current = this;
        LightGbm.Silence();
        LightGbm.Check(LightGbm.InitializeNetwork(
            Machines, Machine,
            (delegate* unmanaged<byte*, int, int, int*, int*, int, byte*, int, delegate* unmanaged<byte*, byte*, int, int, void>*, void>)
                &ReduceScatter,
            (delegate* unmanaged<byte*, int, int*, int*, int, byte*, int, void>)&AllGather));
        try
        {
            return work();
        }
        finally
        {
            _ = LightGbm.FreeNetwork();
            current = null;
        }
    }

    /// <summary>Checks the status of a call that communicates. A failed collective is the cause of whatever followed it.</summary>
    public void Check(int status)
    {
        failure?.Throw();
        LightGbm.Check(status);
    }

    /// <summary>Adds up values over the ranks, in place. Call it within <see cref="Run"/>.</summary>
    public void Sum(Span<double> values)
    {
        if (IsReplicated) return;
        if (Federation is null) peers?.Sum(values);
        else Federation.Sum(values);
    }

    // An exception cannot cross native frames, and LightGBM cannot be told to stop. So after a failure each callback answers with this
    // rank's own data, LightGBM finishes a meaningless tree, and Check throws.
    [UnmanagedCallersOnly]
    private static void AllGather(byte* input, int size, int* starts, int* lengths, int ranks, byte* output, int total) =>
        current!.AllGather(new(input, size), new(lengths, ranks), new(output, starts[ranks - 1] + lengths[ranks - 1]));

    [UnmanagedCallersOnly]
    private static void ReduceScatter(
        byte* input, int size, int typeSize, int* starts, int* lengths, int ranks, byte* output, int capacity,
        delegate* unmanaged<byte*, byte*, int, int, void>* reduce)
    {
        TreeNetwork network = current!;
        int own = lengths[network.Machine];
        if (network.Federation is not null && typeSize == sizeof(double))
        {
            network.PoolHistograms(new(input, size / sizeof(double)));
            Buffer.MemoryCopy(input + starts[network.Machine], output, own, own);
            return;
        }

        // The reducer is opaque, so the blocks are exchanged and then added in rank order.
        bool hasAll = network.AllToAll(new(input, starts[ranks - 1] + lengths[ranks - 1]), new(lengths, ranks));
        fixed (byte* blocks = network.buffer)
        {
            Buffer.MemoryCopy(hasAll ? blocks : input + starts[network.Machine], output, own, own);
            for (int rank = 1; hasAll && rank < ranks; rank++) (*reduce)(blocks + ((long)rank * own), output, typeSize, own);
        }
    }

    private void AllGather(ReadOnlySpan<byte> input, ReadOnlySpan<int> lengths, Span<byte> output)
    {
        // The input may be a part of the output.
        Span<byte> own = Reserve(ref buffer, input.Length);
        input.CopyTo(own);
        if (IsReplicated && Machine > 0 && own.Length == RootMessage.Bytes) own.Clear();
        Calls++;
        try
        {
            if (failure is null) Federation?.Pool(own);
            if (failure is null) peers!.AllGather(own, output, lengths);
        }
        catch (Exception error)
        {
            failure = ExceptionDispatchInfo.Capture(error);
        }

        // After a failure, nothing checks that a site's new leaves have rows.
        if (failure is not null && Federation is not null) SiteReduction.DiscardSplits(own);
        for (; failure is not null && !own.IsEmpty && output.Length >= own.Length; output = output[own.Length..]) own.CopyTo(output);
    }

    private bool AllToAll(ReadOnlySpan<byte> input, ReadOnlySpan<int> lengths)
    {
        if (failure is not null) return false;
        Calls++;
        HistogramBytes += input.Length;
        if (IsReplicated) return false;
        try
        {
            peers!.AllToAll(input, Reserve(ref buffer, checked(lengths[Rank] * Size)), lengths);
        }
        catch (Exception error)
        {
            failure = ExceptionDispatchInfo.Capture(error);
        }

        return failure is null;
    }

    private void PoolHistograms(Span<double> pairs)
    {
        try
        {
            if (failure is null) Federation!.SumHistograms(pairs);
        }
        catch (Exception error)
        {
            failure = ExceptionDispatchInfo.Capture(error);
        }
    }
}
