using System.Numerics;
using System.Runtime.CompilerServices;

namespace Skein.Training.Replication;

/// <summary>Collectives on flags and small values instead of tensors. Every rank of the group must make the same call.</summary>
/// <remarks>Where a method has <c>file</c> and <c>line</c>, they let the flight recorder name its caller.</remarks>
internal static class ValueCollectives
{
    /// <summary>Returns the reduction of one number from each rank.</summary>
    public static double AllReduce(
        ProcessGroup group, double local, ReduceOperation operation, [CallerFilePath] string file = "", [CallerLineNumber] int line = 0)
    {
        group.AllReduce(new Span<double>(ref local), operation, file, line);
        return local;
    }

    /// <summary>Returns the root's number on every rank.</summary>
    public static int Broadcast(ProcessGroup group, int local, int root, [CallerFilePath] string file = "", [CallerLineNumber] int line = 0)
    {
        group.Broadcast(new Span<int>(ref local), root, file, line);
        return local;
    }

    /// <summary>Returns whether all ranks have the same integer, such as a hash.</summary>
    public static bool AllEqual<T>(ProcessGroup group, T local, [CallerFilePath] string file = "", [CallerLineNumber] int line = 0)
        where T : unmanaged, IBinaryInteger<T>
    {
        // The maximum of the complements is the complement of the minimum, so one all-reduce finds both extremes.
        Span<T> extremes = [local, ~local];
        group.AllReduce(extremes, ReduceOperation.Max, file, line);
        return extremes[0] == ~extremes[1];
    }

    /// <summary>Returns whether the flag is true on every rank.</summary>
    public static bool AllTrue(ProcessGroup group, bool local)
    {
        Span<int> flag = [local ? 1 : 0];
        group.AllReduce(flag, ReduceOperation.Min);
        return flag[0] != 0;
    }

    /// <summary>Returns, for each flag, whether it is true on any rank. All ranks pass the same number of flags.</summary>
    public static bool[] AnyTrue(ProcessGroup group, bool[] local)
    {
        int[] flags = Array.ConvertAll(local, static value => value ? 1 : 0);
        group.AllReduce(flags.AsSpan(), ReduceOperation.Max);
        return Array.ConvertAll(flags, static value => value != 0);
    }

    /// <summary>All-gathers one value from each rank of a mesh, given this rank's group on each axis.</summary>
    /// <returns>This rank's position among the values, and the values, in the same order on every rank.</returns>
    public static (int Rank, IReadOnlyList<T> Values) AllGather<T>(IEnumerable<ProcessGroup> groups, T local)
    {
        int rank = 0;
        IReadOnlyList<T> values = [local];
        foreach (ProcessGroup group in groups)
        {
            rank += group.Rank * values.Count;
            values = [.. group.GatherObjects(values).SelectMany(static part => part)];
        }

        return (rank, values);
    }

    /// <summary>Returns the mean of the ranks' losses and weights, and whether any rank wants to stop.</summary>
    public static StepOutcome Average(ProcessGroup group, StepOutcome local)
    {
        const int Loss = 0, Weight = 1, Stop = 2;
        Span<float> means = [local.Loss, local.Weight, local.Stop ? 1 : 0];
        group.AllReduce(means, ReduceOperation.Average);
        return new StepOutcome(means[Loss], means[Stop] > 0, means[Weight]);
    }
}
