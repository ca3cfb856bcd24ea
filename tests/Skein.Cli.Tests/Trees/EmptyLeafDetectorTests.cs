using Skein.Workloads.Trees.Federated;

namespace Skein.Cli.Tests.Trees;

public sealed class EmptyLeafDetectorTests
{
    private const int Features = 8, Bins = 32;

    // Hessians that differ by many orders of magnitude may cause false alarms, but must hide no empty leaf.
    [Theory]
    [InlineData(2, 0)]
    [InlineData(500, 0)]
    [InlineData(500, 30)]
    public void Every_split_with_an_empty_child_is_suspected(int rows, int ordersOfMagnitude)
    {
        var random = new Random(1);
        for (int tree = 0; tree < 50; tree++)
        {
            Row[] root = [.. Enumerable.Range(0, rows).Select(_ => DrawRow(random, ordersOfMagnitude))];
            List<Row[]> leaves = [root];
            var detector = new EmptyLeafDetector();
            detector.Add(BuildHistogram(root));
            Assert.False(detector.SuspectsEmptyLeaf);
            while (leaves.Count < 31)
            {
                int parent = random.Next(leaves.Count), feature = random.Next(Features), threshold = random.Next(Bins);
                ILookup<bool, Row> sides = leaves[parent].ToLookup(row => row.BinOfFeature[feature] <= threshold);
                leaves[parent] = [.. sides[false]];
                leaves.Add([.. sides[true]]);

                detector.Add(BuildHistogram(leaves[^1]));

                bool hasEmptyChild = sides.Count < 2;
                if (hasEmptyChild || ordersOfMagnitude == 0) Assert.Equal(hasEmptyChild, detector.SuspectsEmptyLeaf);
            }
        }
    }

    private static Row DrawRow(Random random, int ordersOfMagnitude) =>
        new([.. Enumerable.Range(0, Features).Select(_ => random.Next(Bins))], Math.Pow(0.1, ordersOfMagnitude * random.NextDouble()));

    private static double[] BuildHistogram(Row[] rows)
    {
        var pairs = new double[2 * Features * Bins];
        foreach (Row row in rows)
        {
            foreach ((int feature, int bin) in row.BinOfFeature.Index()) pairs[(2 * ((feature * Bins) + bin)) + 1] += row.Hessian;
        }

        return pairs;
    }

    private sealed record Row(int[] BinOfFeature, double Hessian);
}
