using System.IO.MemoryMappedFiles;

namespace Skein.Core.Platform;

/// <summary>Memory that several processes of a host have mapped. <see cref="SystemMemory"/> creates and opens it.</summary>
internal sealed unsafe class SharedSegment : IDisposable
{
    /// <summary>Where Linux keeps such memory, in a container too.</summary>
    public const string LinuxFolder = "/dev/shm";

    private readonly MemoryMappedFile map;
    private readonly MemoryMappedViewAccessor view;
    private readonly FileStream? file;

    /// <param name="map">Owned from now on.</param>
    /// <param name="length">Its size in bytes.</param>
    /// <param name="location">The name under which other processes open it.</param>
    /// <param name="file">The file behind the map, if there is one. Owned from now on.</param>
    public SharedSegment(MemoryMappedFile map, long length, string location, FileStream? file)
    {
        (this.map, this.file, Length, Location) = (map, file, length, location);
        view = map.CreateViewAccessor(0, length, MemoryMappedFileAccess.ReadWrite);
        byte* address = null;
        view.SafeMemoryMappedViewHandle.AcquirePointer(ref address);
        Address = address;
        SystemMemory.Current.AdviseHugePages(address, (nuint)length);
    }

    public byte* Address { get; }

    public long Length { get; }

    /// <summary>The name that another process of this host passes to <see cref="SystemMemory.Open"/>.</summary>
    public string Location { get; }

    /// <summary>Whether <see cref="Location"/> is a file that <see cref="Seal"/> deletes.</summary>
    public bool IsTemporary { get; set; }

    /// <summary>Called before the memory is unmapped.</summary>
    public Action? Unmapping { get; set; }

    /// <summary>Closes the file, which leaves the mappings as they are. To be called once all ranks have mapped it.</summary>
    public void Seal()
    {
        file?.Dispose();
        // Not FileOptions.DeleteOnClose: the map keeps the handle open, so a killed process would leave the file behind.
        if (IsTemporary) File.Delete(Location);
    }

    public void Dispose()
    {
        Unmapping?.Invoke();
        view.SafeMemoryMappedViewHandle.ReleasePointer();
        view.Dispose();
        map.Dispose();
        Seal();
    }
}
