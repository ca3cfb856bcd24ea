using System.Runtime.ExceptionServices;
using TorchSharp;
using static TorchSharp.torch;

namespace Skein.Training.Optimizers;

/// <summary>
/// Gives each of LibTorch's threads whole matrices. A small matrix takes hundreds of short operators, and a team that divides each of them
/// mostly waits for the next call.
/// </summary>
/// <remarks>
/// A product may round differently on one thread than on a team. So the shapes and the number of threads decide, and never a timing.
/// </remarks>
/// <param name="LargestCost">The <see cref="MatrixShape.Cost"/> up to which one thread takes a matrix. The default is 0.</param>
internal readonly record struct MatrixThreads(long LargestCost)
{
    // Each thread holds about five copies of its matrix.
    private const long MaxElements = 1 << 20;

    // The calls for one matrix take at least as long as products of this cost. Symmetric products take several for each block.
    private const long CostOfCalls = 4_000_000, CostOfCallsInBlocks = 30_000_000;

    /// <summary>Leaves the costliest matrices to the whole team, until single threads finish the others sooner than it would.</summary>
    /// <param name="shapes">The matrices.</param>
    /// <param name="threads">The size of this rank's team.</param>
    /// <param name="ranks">The number of ranks that divide the matrices.</param>
    public static MatrixThreads Plan(IEnumerable<MatrixShape> shapes, int threads, int ranks)
    {
        if (threads == 1) return default;
        MatrixShape[] left = [.. shapes.Where(IsSmall).OrderByDescending(static shape => shape.Cost)];
        while (left.Length > 0)
        {
            long[] costs = Array.ConvertAll(left, static shape => shape.Cost);
            long onSingleThreads = Deal(costs, threads * ranks).Loads.Max();
            long onTeams = ((costs.Sum() / threads) + left.Sum(EstimateCalls)) / ranks;
            if (onSingleThreads <= onTeams) return new(costs[0]);
            left = Array.FindAll(left, shape => shape.Cost < costs[0]);
        }

        return default;
    }

    /// <summary>Calls a function with the index of each shape, without gradients and in a dispose scope of its own.</summary>
    /// <remarks>The calls may run at the same time, so each must write to its own tensors.</remarks>
    public void ForEach(MatrixShape[] shapes, Action<int> work)
    {
        List<int> single = [];
        for (int index = 0; index < shapes.Length; index++)
        {
            if (IsSmall(shapes[index]) && shapes[index].Cost <= LargestCost) single.Add(index);
            else Call(work, index);
        }

        // However little work there is, because outside a parallel region the products would be divided.
        if (single.Count > 0) RunOnSingleThreads(single, index => shapes[index].Cost, elements: long.MaxValue, work);
    }

    /// <summary>Deals indices to the threads by their cost, and calls a function with each, as <see cref="ForEach"/> does.</summary>
    /// <param name="indices">The indices.</param>
    /// <param name="costOf">Returns the relative cost of an index.</param>
    /// <param name="elements">The size of all the work. Small work stays on the calling thread.</param>
    /// <param name="work">The function.</param>
    public static void RunOnSingleThreads(IEnumerable<int> indices, Func<int, long> costOf, long elements, Action<int> work)
    {
        int[] descending = [.. indices.OrderByDescending(costOf)];
        var shares = new Shares(descending, [.. descending.Select(costOf)], work);
        IntraOpThreads.Run(shares, elements);
        shares.Failure?.Throw();
    }

    private static bool IsSmall(MatrixShape shape) => shape.Length <= MaxElements;

    private static long EstimateCalls(MatrixShape shape) => shape.Shorter < SymmetricProduct.FewestRows ? CostOfCalls : CostOfCallsInBlocks;

    /// <summary>Gives each of the descending costs to the thread with the least work so far.</summary>
    private static (int[] Owners, long[] Loads) Deal(long[] costs, int threads)
    {
        var owners = new int[costs.Length];
        var loads = new long[Math.Min(threads, costs.Length)];
        for (int i = 0; i < costs.Length; i++)
        {
            owners[i] = Array.IndexOf(loads, loads.Min());
            loads[owners[i]] += costs[i];
        }

        return (owners, loads);
    }

    private static void Call(Action<int> work, int index)
    {
        using DisposeScope scope = NewDisposeScope();
        using var noGradient = no_grad();
        work(index);
    }

    private sealed class Shares(int[] indices, long[] costs, Action<int> work) : IParallelBody
    {
        private readonly bool isFused = FusedOperator.IsEnabled;
        private readonly int[] owners = Deal(costs, get_num_threads()).Owners;

        /// <summary>The error of any thread.</summary>
        public ExceptionDispatchInfo? Failure { get; private set; }

        public void Run(int thread, int threads)
        {
            using FusedOperator.Scope fused = FusedOperator.Enable(isFused);
            try
            {
                // Where LibTorch exports no parallel loop, one thread takes all shares.
                for (int i = 0; i < indices.Length; i++)
                {
                    if (owners[i] % threads == thread) Call(work, indices[i]);
                }
            }
            catch (Exception error)
            {
                Failure = ExceptionDispatchInfo.Capture(error);
            }
        }
    }
}
