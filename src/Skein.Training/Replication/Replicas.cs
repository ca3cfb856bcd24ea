using System.Text;
using Skein.Core.Notices;
using TorchSharp;
using static TorchSharp.torch;

namespace Skein.Training.Replication;

/// <summary>Makes the ranks' copies of a model equal.</summary>
internal static class Replicas
{
    // Longer descriptions than this come from no model; a length from another rank is checked before it is allocated.
    private const int LongestDescription = 64 << 20;
    private const int PieceElements = 64 << 20;

    /// <summary>
    /// Checks that all ranks have the same model, and gives its parameters and buffers the values of rank 0. Where they have these already,
    /// as after the same seed, only digests travel: on a slow link the model would take as long as a step.
    /// </summary>
    /// <exception cref="InvalidOperationException">
    /// The ranks' models differ; thrown on every rank, naming the first difference and the ranks.
    /// </exception>
    public static void Unify(ProcessGroup group, nn.Module model)
    {
        ParameterData.CheckPresent(model);
        Check(group, model);
        if (Lora.IsApplied(model)) CheckBase(group, model);
        Unify(group, [.. Sent(model).Select(DeferredWeights.OriginOf).OfType<Tensor>(), .. model.buffers()]);
    }

    /// <summary>Returns the parameters that ranks send to each other: all but the frozen base of a model with LoRA adapters.</summary>
    public static IEnumerable<Tensor> Sent(nn.Module model)
    {
        IReadOnlySet<string> frozen = Lora.BaseNames(model);
        return model.named_parameters().Where(entry => !frozen.Contains(entry.name)).Select(static entry => entry.parameter);
    }

    /// <summary>Returns a line with the name and hash of each parameter that is not <see cref="Sent"/>.</summary>
    public static string[] DescribeBase(nn.Module model)
    {
        IReadOnlySet<string> frozen = Lora.BaseNames(model);
        return
        [
            .. model.named_parameters().Where(one => frozen.Contains(one.name))
                .Select(static one => $"{one.name}\t{HashParameter(one.parameter):x16}"),
        ];
    }

    /// <summary>The same for tensors that are alike on all ranks.</summary>
    public static void Unify(ProcessGroup group, Tensor[] tensors)
    {
        if (!AreEqual(group, tensors)) Broadcast(group, tensors);
    }

    /// <summary>
    /// Checks that all ranks' models have the same parameters and buffers, in the same order, and train the same of them.
    /// </summary>
    /// <exception cref="InvalidOperationException">
    /// They have not; thrown on every rank, naming the first difference and the ranks.
    /// </exception>
    public static void Check(ProcessGroup group, nn.Module model)
    {
        string[][] models = Exchange(group, Describe(model));
        if (FirstDifference([.. models.Index()], static line => $"'{line[0]}' {line[1]}") is (int index, string sides))
        {
            throw new InvalidOperationException(
                $"the ranks hold different models: tensor {index} is {sides}; build the same model on every rank");
        }
    }

    /// <summary>A line for each parameter and buffer, in order: its name, its type and shape, and whether it is frozen.</summary>
    public static string[] Describe(nn.Module model) =>
    [
        .. model.named_parameters().Select(static entry => Line(entry.name, entry.parameter, isFrozen: !entry.parameter.requires_grad)
            + (DeferredWeights.IsDeferred(entry.parameter) ? ", deferred" : "")),
        .. model.named_buffers().Select(static entry => Line(entry.name, entry.buffer)),
    ];

    /// <summary>Finds what ranks have to have in common and have not.</summary>
    /// <param name="all">Each rank's number and its lines, each a name and a value with a tab between them.</param>
    /// <returns>The first thing that differs, with every rank's value of it; null where all is the same.</returns>
    public static string? Difference(IReadOnlyList<(int Rank, string[] Facts)> all)
    {
        if (FirstDifference(all, static line => line[1]) is not (int index, string values)) return null;
        // The names differ if the ranks run different programs or versions.
        string[] names = [.. all.SelectMany(rank => rank.Facts.Skip(index).Take(1)).Select(static line => line.Split('\t')[0]).Distinct()];
        return names is [var name] ? $"{name} is {values}" : FirstDifference(all, static line => $"{line[0]} is {line[1]}")?.Sides;
    }

    /// <summary>The same, of what each rank of a group says. Collective.</summary>
    public static string? Difference(ProcessGroup group, string[] facts) => Difference([.. Exchange(group, facts).Index()]);

    /// <summary>Overwrites the tensors by those of rank <paramref name="root"/>.</summary>
    public static void Broadcast(ProcessGroup group, IEnumerable<Tensor> tensors, int root = 0)
    {
        foreach (Tensor tensor in tensors) Overwrite(tensor, piece => group.Broadcast(piece.bytes, root));
    }

    /// <summary>Hands a tensor's elements over, piece by piece in this machine's memory, to be overwritten.</summary>
    public static void Overwrite(Tensor tensor, Action<Tensor> exchange)
    {
        using DisposeScope scope = NewDisposeScope();
        using var noGradient = no_grad();
        (Tensor flat, bool isView) = Flatten(tensor);
        foreach (Tensor piece in Pieces(flat)) exchange(piece);
        if (!isView) RepeatedElements.Overwrite(tensor, flat.view(tensor.shape));
    }

    private static void CheckBase(ProcessGroup group, nn.Module model)
    {
        if (Difference(group, DescribeBase(model)) is not { } difference) return;
        throw new InvalidOperationException(
            $"the ranks hold different base models, which LoRA does not broadcast: the hash of {difference}; load the same weights on "
            + "every rank");
    }

    private static (int Index, string Sides)? FirstDifference(
        IReadOnlyList<(int Rank, string[] Lines)> all, Func<string[], string> describe)
    {
        int longest = all.Max(static list => list.Lines.Length);
        for (int i = 0; i < longest; i++)
        {
            (int Rank, string? Line)[] variants = [.. all.Select(list => (list.Rank, i < list.Lines.Length ? list.Lines[i] : null))];
            if (variants.All(variant => variant.Line == variants[0].Line)) continue;
            IEnumerable<string> sides = variants
                .GroupBy(static variant => variant.Line)
                .Select(side => $"{Value(side.Key)} on {Ranks([.. side.Select(static variant => variant.Rank)])}");
            return (i, string.Join(", but ", sides));
        }

        return null;

        string Value(string? line) => line is null ? "missing" : describe(line.Split('\t'));
    }

    private static string Line(string name, Tensor tensor, bool isFrozen = false) =>
        $"{name}\t{tensor.dtype}[{string.Join(", ", tensor.shape)}]{(isFrozen ? ", frozen" : "")}";

    private static bool AreEqual(ProcessGroup group, Tensor[] tensors)
    {
        long own = (long)tensors.Aggregate(0UL, static (hash, tensor) => Hash(tensor, hash));
        long[] all = new long[group.WorldSize];
        group.AllGather([own], all.AsSpan());
        return Array.TrueForAll(all, hash => hash == own);
    }

    /// <summary>A hash of the elements, the same wherever they are (<see cref="Fingerprint"/>).</summary>
    /// <param name="tensor">Of any type and device.</param>
    /// <param name="seed">The hash of what comes before.</param>
    public static ulong Hash(Tensor tensor, ulong seed = 0)
    {
        using DisposeScope scope = NewDisposeScope();
        foreach (Tensor piece in Pieces(Flatten(tensor).Flat)) seed = Fingerprint.Of(piece.bytes, seed);
        return seed;
    }

    // Of a deferred parameter, only the first elements are read: enough to tell two models apart.
    private static ulong HashParameter(Tensor parameter)
    {
        if (!DeferredWeights.IsDeferred(parameter)) return Hash(parameter);
        using Tensor sample = empty(Math.Min(parameter.numel(), 1024), parameter.dtype);
        DeferredWeights.Copy(parameter, 0, sample);
        return Hash(sample);
    }

    /// <summary>The elements in a row, in this machine's memory: where they are, or a copy.</summary>
    private static (Tensor Flat, bool IsView) Flatten(Tensor tensor)
    {
        bool isView = HostStaging.IsAddressable(tensor) && tensor.is_contiguous();
        return (HostStaging.ToHost(tensor).view(-1), isView);
    }

    /// <summary>A span has fewer bytes than a tensor may.</summary>
    private static IEnumerable<Tensor> Pieces(Tensor flat)
    {
        for (long start = 0; start < flat.numel(); start += PieceElements)
        {
            yield return flat.narrow(0, start, Math.Min(PieceElements, flat.numel() - start));
        }
    }

    /// <summary>Gives every rank the lines of each. Collective.</summary>
    public static string[][] Exchange(ProcessGroup group, string[] lines) =>
    [
        .. Exchange(group, Encoding.UTF8.GetBytes(string.Join('\n', lines)), "descriptions of the model")
            .Select(static text => Encoding.UTF8.GetString(text).Split('\n', StringSplitOptions.RemoveEmptyEntries)),
    ];

    /// <summary>Every rank's bytes, in order of rank. Collective.</summary>
    /// <param name="group">The ranks.</param>
    /// <param name="mine">This rank's, at most 64 MiB.</param>
    /// <param name="what">They are, for the message where they are more.</param>
    public static byte[][] Exchange(ProcessGroup group, byte[] mine, string what)
    {
        int[] lengths = new int[group.WorldSize];
        group.AllGather([mine.Length], lengths.AsSpan());
        if (lengths.Any(static length => length is < 0 or > LongestDescription)
            || lengths.Sum(static length => (long)length) > int.MaxValue)
        {
            throw new InvalidOperationException(
                $"the ranks' {what} have {RankList.FormatSizes(lengths)} bytes, but the limit is {LongestDescription} each");
        }

        byte[] everyone = new byte[lengths.Sum()];
        group.AllGather(mine, everyone.AsSpan(), lengths);
        var all = new byte[group.WorldSize][];
        int offset = 0;
        for (int rank = 0; rank < all.Length; rank++)
        {
            all[rank] = everyone[offset..(offset + lengths[rank])];
            offset += lengths[rank];
        }

        return all;
    }

    private static string Ranks(int[] ranks) => ranks.Length == 1 ? $"rank {ranks[0]}" : $"ranks {RankList.Format(ranks)}";
}
