namespace Skein.Training;

/// <summary>Supplies the items of one of the program's loops. A recovery may move the loop back or forth between two items.</summary>
internal abstract class LoopSource<T> : IDisposable
{
    /// <summary>Moves to the loop's next iteration. Returns false if there is none.</summary>
    public abstract bool MoveTo(LoopLevel level);

    /// <summary>Reads that iteration's item, which is valid until the next move. Returns false if this rank skips it.</summary>
    public abstract bool TryRead(LoopLevel level, out T item);

    /// <summary>Called when the loop has ended, or the program has left it.</summary>
    public virtual void Complete(LoopLevel level) { }

    public virtual void Dispose() { }
}

/// <summary>The numbers from 0 to <paramref name="count"/> - 1.</summary>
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
