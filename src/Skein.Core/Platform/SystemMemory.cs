using Skein.Core.Platform.Linux;
using Skein.Core.Platform.Posix;
using Skein.Core.Platform.Windows;

namespace Skein.Core.Platform;

/// <summary>The operating system's part of shared memory, of waiting on it, and of managing pages. Thread-safe.</summary>
internal abstract unsafe class SystemMemory
{
    public static SystemMemory Current { get; } =
        OperatingSystem.IsWindows() ? new WindowsMemory() : HostSystem.IsLinux ? new LinuxMemory() : new PosixMemory();

    /// <summary>The number of the core that this thread runs on, from 1; 0 where only the system knows.</summary>
    public virtual int CurrentCore => 0;

    /// <summary>Whether four zero bytes precede every small block of the C heap, as the upper half of its size does in glibc.</summary>
    public virtual bool HasZerosBeforeBlocks => false;

    /// <summary>Creates a segment of zeros that only this user can open. <paramref name="name"/> shows in diagnostics only.</summary>
    /// <exception cref="IOException">There is not enough memory.</exception>
    public abstract SharedSegment Create(string name, long length);

    /// <summary>Maps the segment that another process of this host has created.</summary>
    /// <exception cref="IOException">It cannot be opened: the processes are not on the same host or in the same container.</exception>
    public abstract SharedSegment Open(string location, long length);

    /// <summary>Blocks while a word of a segment has the value <paramref name="seen"/>. It may return early.</summary>
    public abstract void Sleep(int* word, int seen, int milliseconds);

    /// <summary>Wakes the threads, of any process, that sleep on a word. <paramref name="sleepers"/> is their number.</summary>
    public abstract void Wake(int* word, int sleepers);

    /// <summary>Moves this thread to another of the cores that it may use. Returns false if there is none.</summary>
    public virtual bool LeaveCore() => false;

    /// <summary>Confines this thread, and the processes that it starts, to some processors until the result is disposed.</summary>
    /// <returns>Null if the system cannot do that.</returns>
    public virtual IDisposable? PinThread(IReadOnlyList<int> processors) => null;

    /// <summary>Asks for huge pages. This and the following are hints, which only Linux takes.</summary>
    public virtual void AdviseHugePages(void* address, nuint length)
    {
    }

    /// <summary>Frees whole pages of private memory.</summary>
    public virtual void DiscardPages(void* address, nuint length)
    {
    }

    /// <summary>Pre-faults whole pages of private memory.</summary>
    public virtual void PopulatePages(void* address, nuint length)
    {
    }

    /// <summary>Returns the C heap's free memory to the system.</summary>
    public virtual void TrimHeap()
    {
    }

    /// <summary>Gives heap blocks of at least this size their own mapping, which is released when they are freed.</summary>
    public virtual void MapBlocksFrom(int bytes)
    {
    }
}
