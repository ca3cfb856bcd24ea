using System.Numerics;
using Skein.Core.Numerics;
using Skein.Jobs.Tuning.Space;

namespace Skein.Jobs.Tuning.Samplers;

/// <summary>Chooses parameters. The result depends only on the arguments, so a resumed study makes the same choices.</summary>
internal static class Sampling
{
    private const long LargestGrid = 1_000_000_000;
    private const int Redraws = 1000;
    private const double GoldenSection = 0.6180339887498949;

    /// <summary>Returns the parameters of the next trial, or null if every combination has been tried.</summary>
    /// <param name="study">The settings.</param>
    /// <param name="soFar">The earlier trials.</param>
    /// <param name="tried">Their <see cref="Trial.DescribeParameters"/>. A repeated trial would only repeat its result.</param>
    public static IReadOnlyDictionary<string, object>? Next(Study study, StudyResult soFar, IReadOnlySet<string> tried)
    {
        IReadOnlyList<Trial> earlier = soFar.Trials;
        // Consecutive streams start one state apart, which is far from each other in the generator's sequence.
        var random = new SplitMix64(study.Seed, earlier.Count);
        SearchSpace space = study.Space;
        IReadOnlyDictionary<string, object> parameters = space.At(study.Sampler switch
        {
            Sampler.Grid => GridPoint(space, earlier.Count),
            Sampler.Random => RandomPoint(space, ref random),
            _ => Tpe.Next(space, earlier, soFar.Rank(), ref random),
        });
        for (int draw = 0; draw < Redraws; draw++)
        {
            if (IsNew(parameters)) return parameters;
            parameters = space.At(RandomPoint(space, ref random));
        }

        // So few combinations are left that drawing misses them.
        return space.Dimensions.Any(static dimension => dimension.Count is null)
            ? null
            : Enumerable.Range(0, (int)GridSize(space)).Select(number => space.At(GridPoint(space, number))).FirstOrDefault(IsNew);

        bool IsNew(IReadOnlyDictionary<string, object> candidate) => !tried.Contains(new Trial(0, candidate).DescribeParameters());
    }

    /// <summary>Returns the number of combinations.</summary>
    /// <exception cref="UsageException">A range is continuous, or there are too many.</exception>
    public static long GridSize(SearchSpace space)
    {
        if (space.Dimensions.FirstOrDefault(static dimension => dimension.Count is null) is RealDimension range)
        {
            throw new UsageException(
                $"--sampler grid needs discrete ranges, and {range.Name}={range} is continuous: add a number of points, as in "
                + $"{range with { Points = 4 }}, or list the values with choice");
        }

        BigInteger size = space.Dimensions.Aggregate(BigInteger.One, static (product, dimension) => product * dimension.Count!.Value);
        return size <= LargestGrid
            ? (long)size
            : throw new UsageException($"the grid has more than {LargestGrid:N0} combinations: use --sampler tpe or random");
    }

    public static double[] RandomPoint(SearchSpace space, ref SplitMix64 random)
    {
        var point = new double[space.Dimensions.Count];
        for (int i = 0; i < point.Length; i++) point[i] = random.NextDouble();
        return point;
    }

    // A stride that is coprime to the size visits every cell once. In counting order, a short study would vary only the last parameter,
    // and ASHA would promote every trial of an improving sequence.
    private static double[] GridPoint(SearchSpace space, int number)
    {
        long size = GridSize(space), stride = Math.Max(1, (long)(size * GoldenSection));
        while (!BigInteger.GreatestCommonDivisor(stride, size).IsOne) stride++;
        long cell = number * stride % size;
        var point = new double[space.Dimensions.Count];
        for (int i = point.Length - 1; i >= 0; i--)
        {
            (cell, long index) = Math.DivRem(cell, space.Dimensions[i].Count!.Value);
            point[i] = space.Dimensions[i].PositionOfIndex(index);
        }

        return point;
    }
}
