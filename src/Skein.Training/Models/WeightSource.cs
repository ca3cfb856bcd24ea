using static TorchSharp.torch;

namespace Skein.Training.Models;

/// <summary>Where the values of one of the <see cref="DeferredWeights"/> are.</summary>
/// <param name="Read">Reads them.</param>
internal sealed record WeightSource(WeightReader Read)
{
    /// <summary>The host tensor that decides the values, and that ranks must therefore make equal; null for a file.</summary>
    public Tensor? Origin { get; init; }

    /// <summary>Frees the source, once nothing more is read from it.</summary>
    public Action? Release { get; init; }

    /// <summary>Returns a source that keeps a CPU parameter's present memory.</summary>
    public static WeightSource KeepOnHost(Tensor parameter)
    {
        using Tensor detached = parameter.detach();
        Tensor flat = detached.reshape(-1).DetachFromDisposeScope();
        return new((start, count) => flat.narrow(0, start, count)) { Origin = flat, Release = flat.Dispose };
    }

    /// <summary>Returns the source of a range along one dimension of this one, whose shape is given.</summary>
    public WeightSource Narrow(long[] shape, int dimension, long first, long length)
    {
        long inner = shape[(dimension + 1)..].Aggregate(1L, static (product, size) => product * size);
        long wholeRow = shape[dimension] * inner;
        long ownRow = length * inner;
        return this with { Read = dimension == 0 ? (start, count) => Read((first * inner) + start, count) : ReadColumns };

        Tensor ReadColumns(long start, long count)
        {
            using var scope = NewDisposeScope();
            (long firstRow, long skipped) = Math.DivRem(start, ownRow);
            long rows = (skipped + count + ownRow - 1) / ownRow;
            Tensor own = Read(firstRow * wholeRow, rows * wholeRow).view(rows, wholeRow).narrow(1, first * inner, ownRow);
            return own.reshape(-1).narrow(0, skipped, count).MoveToOuterDisposeScope();
        }
    }
}
