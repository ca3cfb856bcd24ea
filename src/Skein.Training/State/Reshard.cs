using Skein.Training.Checkpointing;
using TorchSharp;
using static TorchSharp.torch;

namespace Skein.Training.State;

/// <summary>
/// Gives a rank its part of tensors that other ranks, however many, held in parts of their own. Exact: elements are only moved.
/// </summary>
/// <remarks>
/// A rank that lacks some of a tensor's per-rank copies has their <em>reduction</em> as the first parts, placed as copy 0 of 1: the mean,
/// or the first copy, as the rule says.
/// </remarks>
internal static class Reshard
{
    /// <summary>Writes into the value of <paramref name="target"/> what its placement says of <paramref name="parts"/>.</summary>
    /// <param name="target">A rank's part.</param>
    /// <param name="parts">All ranks' parts of the tensor of the same name.</param>
    /// <returns>False if they have nothing for it, by their rule; its value is then as it was. After an error it may be anything.</returns>
    /// <exception cref="InvalidDataException">They are of another shape, or do not have all of the slice; names the tensor.</exception>
    public static bool Fill(StateTensor target, IReadOnlyList<SavedPart> parts)
    {
        if (target.IsExpendable && parts.Count > 0 && !Covers(target.Placement, parts)) return false;
        using DisposeScope scope = NewDisposeScope();
        using var noGradient = no_grad();
        Tensor value = target.Value;
        bool isPlain = parts.Count > 0 && HostStaging.IsAddressable(value) && value.dtype == parts[0].Type && value.is_contiguous();
        if (Read(target.Name, target.Placement, parts, isPlain ? value : null) is not { } values) return false;
        if (!ReferenceEquals(values, value)) RepeatedElements.Overwrite(value, values.reshape(value.shape));
        return true;
    }

    /// <summary>Tells whether parts of a tensor have all that a placement needs.</summary>
    public static bool Covers(Placement wanted, IReadOnlyList<SavedPart> parts)
    {
        if (parts[0].Placement.Rule != StateRule.Placed) return true;
        List<SliceRun> missing = [.. wanted.Slice.Runs()];
        foreach (SavedPart part in parts) missing = Match(missing, part.Placement.Slice.Runs(), []);
        return missing.Count == 0;
    }

    /// <summary>Returns what a placement says of a tensor's parts, as a row; null if they have nothing for it, by their rule.</summary>
    /// <param name="name">The tensor's.</param>
    /// <param name="wanted">Which part; of 0 copies it is another number of ranks' than any that was saved.</param>
    /// <param name="parts">All ranks' parts of it.</param>
    /// <param name="into">
    /// Where elements may be put that are only moved, of the parts' type and one behind the other; it is then what is returned.
    /// </param>
    /// <exception cref="InvalidDataException">They are of another shape, or do not have all of the slice; names the tensor.</exception>
    public static Tensor? Read(string name, Placement wanted, IReadOnlyList<SavedPart> parts, Tensor? into = null)
    {
        if (parts.Count == 0) return null;
        TensorSlice slice = wanted.Slice;
        foreach (SavedPart part in parts)
        {
            if (!part.Placement.Slice.Shape.SequenceEqual(slice.Shape))
            {
                throw new InvalidDataException(
                    $"'{name}' was saved as [{string.Join(", ", part.Placement.Slice.Shape)}], but this model's is " +
                    $"[{string.Join(", ", slice.Shape)}]: build the same model, with the same settings");
            }
        }

        Placement saved = parts[0].Placement;
        return saved.Rule switch
        {
            StateRule.Placed => Whole(parts, into),
            // That of a rank that was lost is not there, among as many ranks either.
            _ when Copy(wanted.Index, wanted.Count) is { } own => own,
            StateRule.Averaged => Mean(),
            StateRule.PerRank => Copy(wanted.Index, parts[^1].Placement.Count) ?? Copy(saved.Index, saved.Count),
            _ => null,
        };

        Tensor? Copy(int index, int count)
        {
            SavedPart[] own = [.. parts.Where(part => part.Placement.Index == index && part.Placement.Count == count)];
            return own.Length > 0 ? Whole(own, into) : null;
        }

        Tensor Mean()
        {
            ILookup<int, SavedPart> copies = parts.Where(part => part.Placement.Count == saved.Count)
                .ToLookup(static part => part.Placement.Index);
            Tensor? sum = null;
            foreach (IGrouping<int, SavedPart> copy in copies.OrderBy(static copy => copy.Key))
            {
                using Tensor values = Whole([.. copy], null);
                sum ??= zeros(slice.Count, float64);
                sum.add_(values);
            }

            return DivideSum(sum!, copies.Count, parts[0].Type);
        }

        Tensor Whole(IReadOnlyList<SavedPart> those, Tensor? place) => Assemble(name, slice, those, place);
    }

    /// <summary>Turns a float64 sum of copies of the given type into their mean, in place.</summary>
    public static Tensor DivideSum(Tensor sum, int copies, ScalarType type)
    {
        sum.div_(copies);
        return is_integral(type) ? sum.round_() : sum;
    }

    private static unsafe Tensor Assemble(string name, TensorSlice slice, IReadOnlyList<SavedPart> parts, Tensor? into)
    {
        List<SliceRun> missing = [.. slice.Runs()];
        var copies = new List<(SavedPart Part, List<CommonRun> Runs)>();
        foreach (SavedPart part in parts.TakeWhile(_ => missing.Count > 0))
        {
            var common = new List<CommonRun>();
            missing = Match(missing, part.Placement.Slice.Runs(), common);
            if (common.Count > 0) copies.Add((part, common));
        }

        // Before the allocation, whose size is backed by files only once the parts are known to cover it.
        if (missing.Count > 0)
        {
            throw new InvalidDataException(
                $"{missing.Sum(static run => run.Count)} elements of '{name}' were saved by no rank: restore from all ranks' states");
        }

        Tensor values = into ?? empty(slice.Count, parts[0].Type);
        foreach ((SavedPart part, List<CommonRun> runs) in copies) part.Copy(runs, (byte*)HostStaging.Address(values));
        return values;
    }

    /// <summary>Finds what two lists of runs, each in rising order, have in common.</summary>
    /// <param name="wanted">The target's.</param>
    /// <param name="there">A part's.</param>
    /// <param name="common">Gets it, in rising order.</param>
    /// <returns>What of <paramref name="wanted"/> was not there.</returns>
    private static List<SliceRun> Match(List<SliceRun> wanted, IEnumerable<SliceRun> there, List<CommonRun> common)
    {
        var left = new List<SliceRun>();
        using IEnumerator<SliceRun> runs = there.GetEnumerator();
        bool any = runs.MoveNext();
        foreach (SliceRun run in wanted)
        {
            SliceRun rest = run;
            while (any && rest.Count > 0)
            {
                SliceRun other = runs.Current;
                if (other.Whole + other.Count <= rest.Whole)
                {
                    any = runs.MoveNext();
                    continue;
                }

                if (other.Whole >= rest.Whole + rest.Count) break;
                long before = Math.Max(0, other.Whole - rest.Whole);
                if (before > 0) left.Add(rest with { Count = before });
                rest = From(rest, before);
                long skipped = rest.Whole - other.Whole, count = Math.Min(rest.Count, other.Count - skipped);
                common.Add(new CommonRun(rest.Own, other.Own + skipped, count));
                rest = From(rest, count);
            }

            if (rest.Count > 0) left.Add(rest);
        }

        return left;

        static SliceRun From(SliceRun run, long skipped) => new(run.Whole + skipped, run.Own + skipped, run.Count - skipped);
    }
}
