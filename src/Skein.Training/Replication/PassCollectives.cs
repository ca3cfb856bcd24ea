namespace Skein.Training.Replication;

/// <summary>The part that a rank plays in a collective that a model or a loss calls.</summary>
internal enum PassRole
{
    /// <summary>No pass of a trainer is running, as in a custom training loop.</summary>
    Outside,

    /// <summary>The rank's rows count.</summary>
    Real,

    /// <summary>The rank has no row, and runs one that must not count so that it reaches the other ranks' collectives.</summary>
    Dummy,

    /// <summary>The rank calls the loss by itself, so collectives must act as in a group of one.</summary>
    Alone,
}

/// <summary>
/// Finds out whether the passes of a fit or an evaluation call collectives, as <c>SyncBatchNorm</c> and contrastive losses do. If so, every
/// rank must run as many passes as the one with the most, and the collectives must leave its dummy rows out. Not thread-safe.
/// </summary>
internal sealed class PassCollectives
{
    [ThreadStatic]
    private static (PassCollectives? Owner, PassRole Role) current;

    /// <summary>False if this thread's pass is known to call no collective.</summary>
    public static bool MayBeCalled => current.Owner?.AreCalled != false;

    /// <summary>Whether the passes call collectives; null until this rank has run one.</summary>
    public bool? AreCalled { get; set; }

    /// <summary>Notes a collective in this thread's pass, and returns this rank's part in it.</summary>
    public static PassRole Join()
    {
        current.Owner?.AreCalled = true;
        return current.Role;
    }

    /// <summary>Keeps this thread's collectives on this rank until the result is disposed.</summary>
    public static Scope BeginAlone() => Enter(null, PassRole.Alone);

    /// <summary>Marks a forward or backward pass on this thread until the result is disposed.</summary>
    public Scope Begin(bool isDummy) => Enter(this, isDummy ? PassRole.Dummy : PassRole.Real);

    private static Scope Enter(PassCollectives? owner, PassRole role)
    {
        var scope = new Scope(current.Owner, current.Role);
        current = (owner, role);
        return scope;
    }

    /// <summary>Returns to the enclosing pass when disposed.</summary>
    internal readonly struct Scope(PassCollectives? owner, PassRole role) : IDisposable
    {
        public void Dispose() => current = (owner, role);
    }
}
