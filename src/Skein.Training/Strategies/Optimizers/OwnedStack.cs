using Skein.Training.Optimizers;

namespace Skein.Training.Strategies.Optimizers;

/// <summary>
/// A stack of equally shaped matrices that the Muon optimizer orthogonalizes in one batch, and the rank (its "owner") that does so. Instead
/// of every rank orthogonalizing every matrix, the ranks split the stacks, and send each other the results.
/// </summary>
/// <remarks>
/// <para>
/// <see cref="Schedule"/> groups a step's stacks into "rounds", in each of which the owners compute at the same time.
/// <see cref="SplitIntoExchanges"/> splits a round's data into "exchanges", each of which is one collective.
/// </para>
/// <para>
/// A rank needs memory for four to six copies of one stack. It also keeps the results until all have arrived, so that a lost rank cannot
/// leave half an update. They take 4 bytes for each hidden weight of its replica or shard, after the activations are freed.
/// </para>
/// <para>
/// The speedup over one rank is all multiplications divided by those of each round's busiest rank. On 8, 64 and 512 ranks,
/// <c>MuonScheduleTests</c> computes 8.0, 53 and 156 for Llama-2-7B, 8.0, 51 and 121 for Mistral-7B, and 7.8, 44 and 99 for Qwen2.5-7B.
/// </para>
/// </remarks>
internal readonly record struct OwnedStack(MatrixStack Stack, int Owner)
{
    /// <summary>The usual limit of <see cref="SplitIntoExchanges"/>: 1 GiB of float32. It bounds the staging buffers.</summary>
    public const long MaxInExchange = 1 << 28;

    // A round ends once every rank has this many elements, so that no rank of a sharded model holds many full matrices.
    private const long RoundElementsPerRank = 1 << 20;

    /// <summary>
    /// Assigns the stacks to ranks greedily: the costliest stack first, each to the rank with the least work. The stacks are grouped into
    /// rounds, in which the ranks compute at the same time. The result depends only on the arguments, and each round is sorted by owner.
    /// </summary>
    public static IEnumerable<OwnedStack[]> Schedule(IEnumerable<MatrixStack> stacks, int ranks)
    {
        Queue<MatrixStack> waiting = new(stacks.OrderByDescending(static stack => stack.Cost));
        while (waiting.Count > 0)
        {
            List<OwnedStack> round = [];
            var costOfRank = new long[ranks];
            var elementsOfRank = new long[ranks];
            while (elementsOfRank.Min() < RoundElementsPerRank && waiting.TryDequeue(out MatrixStack stack))
            {
                int owner = Array.IndexOf(costOfRank, costOfRank.Min());
                round.Add(new(stack, owner));
                costOfRank[owner] += stack.Cost;
                elementsOfRank[owner] += stack.Length;
            }

            yield return [.. round.OrderBy(static owned => owned.Owner)];
        }
    }

    /// <summary>
    /// Prepares a schedule for sending each round's results while the next round is computed. The cheapest stacks come first, so that the
    /// link starts early, and rounds are split into shorter ones. Every stack keeps its owner, whose processor decides its rounding.
    /// </summary>
    /// <param name="rounds">The result of <see cref="Schedule"/>.</param>
    /// <param name="maxRounds">The number of rounds up to which they may be split.</param>
    public static OwnedStack[][] ArrangeForOverlap(OwnedStack[][] rounds, int maxRounds)
    {
        int maxParts = Math.Max(1, maxRounds / rounds.Length);
        return [.. Enumerable.Reverse(rounds).SelectMany(round => SplitRound(round, maxParts))];
    }

    /// <summary>Splits a round into exchanges: runs of consecutive stacks that are small enough for one collective.</summary>
    /// <param name="round">One round of <see cref="Schedule"/>.</param>
    /// <param name="largestPart">Returns the maximum number of a stack's elements that one rank updates.</param>
    /// <param name="limit">The maximum sum of those numbers in one exchange. A larger stack gets an exchange to itself.</param>
    public static IEnumerable<OwnedStack[]> SplitIntoExchanges(OwnedStack[] round, Func<MatrixStack, long> largestPart, long limit)
    {
        int first = 0;
        long total = 0;
        for (int i = 0; i < round.Length; i++)
        {
            long part = largestPart(round[i].Stack);
            if (i > first && total + part > limit)
            {
                yield return round[first..i];
                first = i;
                total = 0;
            }

            total += part;
        }

        yield return round[first..];
    }

    // Every owner has a stack in every part, because an all-gather takes about as long as if all ranks sent as much as the busiest.
    private static IEnumerable<OwnedStack[]> SplitRound(OwnedStack[] round, int maxParts)
    {
        OwnedStack[][] byOwner = [.. round.GroupBy(static owned => owned.Owner, static (_, stacks) => stacks.Reverse().ToArray())];
        int fewest = byOwner.Min(static stacks => stacks.Length);
        int parts = Math.Min(maxParts, fewest);
        for (int part = 0; part < parts; part++)
        {
            int start = part * fewest / parts;
            Index end = part == parts - 1 ? Index.End : (part + 1) * fewest / parts;
            yield return [.. byOwner.SelectMany(stacks => stacks[start..end])];
        }
    }
}
