using System.Collections.Concurrent;
using System.IO.MemoryMappedFiles;
using System.Runtime.Versioning;

namespace Skein.Core.Platform.Windows;

/// <summary>
/// A segment is a named section of the paging file, which vanishes with its last handle. <c>WaitOnAddress</c> does not work between
/// processes, so threads sleep on a semaphore that is named after the segment and the word's offset.
/// </summary>
[SupportedOSPlatform("windows")]
internal sealed unsafe class WindowsMemory : SystemMemory
{
    private readonly List<SharedSegment> segments = [];
    private readonly ConcurrentDictionary<nint, Semaphore> semaphores = new();

    public override SharedSegment Create(string name, long length)
    {
        string location = $@"Local\skein-{Guid.NewGuid():N}";
        return Map(MemoryMappedFile.CreateNew(location, length), length, location);
    }

    public override SharedSegment Open(string location, long length) => Map(MemoryMappedFile.OpenExisting(location), length, location);

    public override void Sleep(int* word, int seen, int milliseconds)
    {
        // Opened before the word is read, so that it exists for a waker who comes after that.
        Semaphore semaphore = SemaphoreOf((nint)word);
        if (Volatile.Read(ref *word) == seen) semaphore.WaitOne(milliseconds);
    }

    // A release that nobody needed only makes a later sleep return early.
    public override void Wake(int* word, int sleepers) => SemaphoreOf((nint)word).Release(sleepers);

    private static bool Contains(SharedSegment segment, nint address) =>
        (byte*)address >= segment.Address && (byte*)address < segment.Address + segment.Length;

    private SharedSegment Map(MemoryMappedFile map, long length, string location)
    {
        var segment = new SharedSegment(map, length, location, null);
        segment.Unmapping = () => Forget(segment);
        lock (segments) segments.Add(segment);
        return segment;
    }

    private Semaphore SemaphoreOf(nint word) => semaphores.TryGetValue(word, out Semaphore? known) ? known : OpenSemaphore(word);

    private Semaphore OpenSemaphore(nint word)
    {
        lock (segments)
        {
            SharedSegment segment = segments.First(each => Contains(each, word));
            return semaphores.GetOrAdd(word, _ => new Semaphore(0, int.MaxValue, $"{segment.Location}-{word - (nint)segment.Address}"));
        }
    }

    private void Forget(SharedSegment segment)
    {
        lock (segments)
        {
            if (!segments.Remove(segment)) return;
            foreach (nint word in semaphores.Keys)
            {
                if (Contains(segment, word) && semaphores.TryRemove(word, out Semaphore? semaphore)) semaphore.Dispose();
            }
        }
    }
}
