using Skein.Core.Files;
using Skein.Core.Platform;

namespace Skein.Preprocessing.Video;

/// <summary>A source of video, and the way in which ffmpeg opens it. Immutable.</summary>
/// <param name="name">Its name in messages, without secrets.</param>
/// <param name="isLive">Whether frames arrive at their own pace.</param>
internal abstract class VideoInput(string name, bool isLive)
{
    /// <summary>Demuxers that open nothing else. ffmpeg chooses one by content, so any file could otherwise be a playlist.</summary>
    protected const string Containers = "mov,matroska,avi,mpegts,mpeg,mpegvideo,flv,asf,ogg,mxf,ivf,dv,dhav,gif,h264,hevc,m4v,mjpeg,"
        + "jpeg_pipe,mpjpeg,yuv4mpegpipe";

    public string Name => name;

    public bool IsLive => isLive;

    /// <summary>Returns ffmpeg's arguments, and the text for its standard input.</summary>
    public abstract (string[] Arguments, string Script) Prepare(CancellationToken cancellationToken);

    /// <summary>Describes a cut that ffmpeg would not notice; null if there is none.</summary>
    public virtual string? FindCut() => null;

    /// <summary>Describes the recorded frames that the source lacks, or returns null. It may read all through a file.</summary>
    public virtual string? FindShortfall() => null;

    /// <summary>Makes a line of ffmpeg's log fit for a message.</summary>
    public virtual string Explain(string logged) => logged;
}

/// <summary>A local clip.</summary>
internal sealed class FileInput(string path) : VideoInput(LocalPath.Checked(path), isLive: false)
{
    private readonly string fullPath = Path.GetFullPath(path);

    // With the prefix, no name is an option or a protocol.
    private string Url => $"file:{fullPath}";

    public override (string[] Arguments, string Script) Prepare(CancellationToken cancellationToken)
    {
        if (Directory.Exists(fullPath)) throw new IOException($"{Name} is a folder: name a clip");
        if (!File.Exists(fullPath)) throw new FileNotFoundException($"{Name} does not exist", Name);
        return (["-protocol_whitelist", "file", "-format_whitelist", Containers, "-i", Url], "");
    }

    // MPEG-TS records no length, but consists of equal packets that start with a sync byte.
    public override string? FindCut()
    {
        const int Packet = 188, Sync = 0x47;
        Span<byte> start = stackalloc byte[3 * Packet];
        if (!File.Exists(fullPath) || new FileInfo(fullPath).Length < start.Length) return null;
        using var file = new FileStream(fullPath, FileMode.Open, FileAccess.Read, FileShare.ReadWrite);
        file.ReadExactly(start);
        bool isTransportStream = start[0] == Sync && start[Packet] == Sync && start[2 * Packet] == Sync;
        return isTransportStream && file.Length % Packet != 0 ? "its last packet is incomplete" : null;
    }

    public override string? FindShortfall()
    {
        // A recorder may have deleted the clip while it was decoded, and a named pipe has no length.
        if (!File.Exists(fullPath) || new FileInfo(fullPath).Length == 0) return null;
        using var file = new FileStream(fullPath, FileMode.Open, FileAccess.Read, FileShare.ReadWrite);
        return RecordedLength.FindShortfall(file);
    }

    public override string Explain(string logged)
    {
        if (logged.Contains("not on whitelist", StringComparison.Ordinal)) return "it is a playlist, or has an unsupported format";
        if (logged.Contains("matches no streams", StringComparison.Ordinal)) return "it has no video stream";
        if (logged.Contains("moov atom not found", StringComparison.Ordinal)) return "it has no index, so it is cut short or unfinished";
        return logged.Replace($"{Url}: ", "", StringComparison.Ordinal);
    }
}

/// <summary>A camera that is attached to this machine.</summary>
internal sealed class DeviceInput(string device) : VideoInput(LocalPath.Checked(device), isLive: true)
{
    public override (string[] Arguments, string Script) Prepare(CancellationToken cancellationToken) =>
        (SystemVideo.ListCameraArguments(Name), "");
}
