namespace Skein.Training.CustomLoops;

/// <summary>
/// Supplies the items of one loop of a <see cref="DistributedLoop"/>: its epoch numbers, step numbers or batches. Unlike an enumerator, it
/// can jump, because a recovery may move the loop backwards or forwards.
/// </summary>
internal abstract class LoopSource<T> : IDisposable
{
    /// <summary>Moves to the iteration <see cref="LoopLevel.Index"/>. Returns false if the loop has no such iteration.</summary>
    public abstract bool MoveTo(LoopLevel level);

    /// <summary>Reads that iteration's item, which is valid until the next move. Returns false if this rank skips the iteration.</summary>
    public abstract bool TryRead(LoopLevel level, out T item);

    /// <summary>Called when the loop has ended, or the program has left it.</summary>
    public virtual void Complete(LoopLevel level) { }

    public virtual void Dispose() { }
}

/// <summary>Supplies the numbers from 0 to <paramref name="count"/> - 1, for a loop over epochs or steps.</summary>
internal sealed class CountedSource(int count) : LoopSource<int>
{
    public override bool MoveTo(LoopLevel level)
    {
        level.Length = count;
        return level.Index < count;
    }

    public override bool TryRead(LoopLevel level, out int item)
    {
        item = (int)level.Index;
        return true;
    }
}
