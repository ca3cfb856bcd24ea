using System.Numerics;
using Skein.Workloads.Recommending;

namespace Skein.Cli.Tests;

/// <summary>Ranking in batches, against sorting all of one user's scores.</summary>
[Trait("Kind", "Numeric")]
public sealed class RankerTests
{
    [Theory]
    [InlineData(3, 5, 10)]
    [InlineData(1001, 3, 1)]
    [InlineData(1002, 35, 10)]
    [InlineData(1000, 64, 10)]
    [InlineData(203, 64, 500)]
    [Trait("Tier", "Full")]
    public void A_batch_gives_the_bits_and_the_ties_of_a_full_sort(int items, int width, int top)
    {
        var random = new Random(items);
        float[] vectors = CreateVectors(items, width, random);
        float[] popularity = [.. Enumerable.Range(0, items).Select(_ => random.Next(20) / 20f)];
        var factors = new FixedFactors(vectors, new(width, Confidence: 3, Penalty: 0.5, TypicalWeight: 1));
        var ranker = new FoldInRanker([.. Enumerable.Range(0, items).Select(static item => $"{item}")], factors, popularity);
        Cell[][] histories = [.. Enumerable.Range(0, 150).Select(user => CreateHistory(length: user % 7))];

        RankedItem[][] lists = ranker.RankAll(histories, top);

        Assert.Equal(histories.Select(history => Sort(history).Take(top).ToArray()), lists);
        Assert.Equal(lists[^1], ranker.Rank(histories[^1], top));

        Cell[] CreateHistory(int length) =>
            [.. new Cell[length].Select(_ => new Cell(random.Next(3), random.Next(items))).DistinctBy(static cell => cell.Index)];

        IEnumerable<RankedItem> Sort(Cell[] history)
        {
            var user = new float[width];
            factors.Solve(history, user);
            bool isKnown = user.Any(static value => value != 0);
            return Enumerable.Range(0, items).Except(history.Select(static cell => cell.Index))
                .Select(item => new RankedItem(item, isKnown ? Dot(factors[item], user) : popularity[item]))
                .OrderByDescending(static item => item.Score);
        }
    }

    // Copies of a few vectors, equal or different in their last bits, so that the order of a sum decides the ranking. Some are zero.
    private static float[] CreateVectors(int items, int width, Random random)
    {
        var vectors = new float[items * width];
        for (int item = 0; item < items; item++)
        {
            if (item % 11 == 10) continue;
            var shared = new Random(random.Next(8));
            Span<float> vector = vectors.AsSpan(item * width, width);
            foreach (ref float value in vector) value = shared.NextSingle() - 0.5f;
            if (item % 3 > 0) vector[random.Next(width)] *= 1 + (random.Next(-8, 8) * 1e-7f);
        }

        return vectors;
    }

    // The order of addition that the scores of stored models have.
    private static float Dot(ReadOnlySpan<float> item, float[] user)
    {
        Vector<float> lanes = default;
        int at = 0;
        for (; at + Vector<float>.Count <= user.Length; at += Vector<float>.Count)
        {
            lanes = Vector.MultiplyAddEstimate(new Vector<float>(item[at..]), new Vector<float>(user, at), lanes);
        }

        float sum = Vector.Sum(lanes);
        for (; at < user.Length; at++) sum += item[at] * user[at];
        return sum;
    }
}
