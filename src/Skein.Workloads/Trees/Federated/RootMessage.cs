using System.Runtime.InteropServices;

namespace Skein.Workloads.Trees.Federated;

/// <summary>
/// The offsets in LightGBM's private message with the totals of a tree's root. It is a <c>std::tuple</c>, which libstdc++ and MSVC store
/// backwards and libc++ forwards, so they are found by growing one tree with known totals.
/// </summary>
/// <param name="Hessian">The offset of the hessians' sum, a double.</param>
/// <param name="Gradient">The offset of the gradients' sum, a double.</param>
/// <param name="Rows">The offset of the number of rows, an int32.</param>
internal sealed record RootMessage(int Hessian, int Gradient, int Rows)
{
    public const int Bytes = 24;

    private static readonly float[] Gradients = [-1, -1, 4, 5], Hessians = [2, 3, 3, 3];
    private static readonly RootMessage[] Layouts = [new(Hessian: 0, Gradient: 8, Rows: 16), new(Hessian: 16, Gradient: 8, Rows: 0)];
    private static readonly Lazy<RootMessage> Probed = new(static () => Recognize(RecordMessages()));

    /// <summary>Returns the layout of the loaded library. Call it outside <see cref="TreeNetwork.Run"/>.</summary>
    /// <exception cref="NotSupportedException">The library is missing, or sends other messages.</exception>
    public static RootMessage Probe() => Probed.Value;

    /// <summary>Returns the layout, given all the messages that were gathered for the known tree.</summary>
    /// <exception cref="NotSupportedException">The root's message is unknown, or is not the only short one.</exception>
    public static RootMessage Recognize(IEnumerable<byte[]> messages)
    {
        byte[][] brief = [.. messages.Where(static message => message.Length <= Bytes)];
        RootMessage? found = brief is [{ Length: Bytes } root] ? Array.Find(Layouts, layout => layout.HasKnownTotals(root)) : null;
        return found ?? throw new NotSupportedException(
            $"this build of LightGBM sends unknown messages, so the trees would be wrong: {LightGbmLibrary.Remedy}");
    }

    private bool HasKnownTotals(ReadOnlySpan<byte> message) =>
        MemoryMarshal.Read<double>(message[Hessian..]) == Hessians.Sum()
        && MemoryMarshal.Read<double>(message[Gradient..]) == Gradients.Sum()
        && MemoryMarshal.Read<int>(message[Rows..]) == Gradients.Length;

    private static unsafe List<byte[]> RecordMessages()
    {
        LightGbm.Load();
        using var threads = new LightGbmThreads(1);
        string parameters =
            $"num_threads={threads.Count} verbosity=-1 min_data_in_bin=1 min_data_in_leaf=1 num_leaves=2 force_col_wise=true";
        int rows = Gradients.Length;
        double* values = stackalloc double[] { 1, 2, 3, 4 };
        int* places = stackalloc int[] { 0, 1, 2, 3 };
        LightGbm.Check(LightGbm.CreateDataset([(nint)values], [(nint)places], 1, [rows], rows, rows, rows, parameters, out nint dataset));
        try
        {
            LightGbm.Check(LightGbm.PushRows(dataset, [1, 2, 3, 4], LightGbm.Float32, rows, 1, 0));
            var twin = new Twin();
            return new TreeNetwork(twin).Run(() => GrowTree(dataset, parameters, twin));
        }
        finally
        {
            _ = LightGbm.FreeDataset(dataset);
        }
    }

    private static List<byte[]> GrowTree(nint dataset, string parameters, Twin twin)
    {
        parameters += $" objective=custom metric=none tree_learner=data pre_partition=true num_machines={twin.Size}";
        LightGbm.Check(LightGbm.CreateBooster(dataset, parameters, out nint booster));
        int status = LightGbm.Update(booster, Gradients, Hessians, out _);
        _ = LightGbm.FreeBooster(booster);
        LightGbm.Check(status);
        return twin.Gathered;
    }

    /// <summary>Stands in for a second booster with the same rows.</summary>
    private sealed class Twin : IBoosterPeers
    {
        public List<byte[]> Gathered { get; } = [];

        public int Rank => 0;

        public int Size => 2;

        public void Sum(Span<double> values)
        {
            foreach (ref double value in values) value *= Size;
        }

        public void AllGather(ReadOnlySpan<byte> own, Span<byte> output, ReadOnlySpan<int> lengths)
        {
            Gathered.Add(own.ToArray());
            Repeat(own, output);
        }

        public void AllToAll(ReadOnlySpan<byte> input, Span<byte> output, ReadOnlySpan<int> lengths) => Repeat(input[..lengths[0]], output);

        private static void Repeat(ReadOnlySpan<byte> block, Span<byte> output)
        {
            block.CopyTo(output);
            block.CopyTo(output[block.Length..]);
        }
    }
}
