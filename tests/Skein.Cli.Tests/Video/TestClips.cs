using System.Buffers.Binary;
using System.Diagnostics;
using Skein.Core.Files;
using Skein.Core.Platform;

namespace Skein.Cli.Tests.Video;

/// <summary>Makes clips in a temporary folder. Skips the test if ffmpeg is missing.</summary>
internal sealed class TestClips : IDisposable
{
    /// <summary>Twenty frames of 64×48 pixels, in two seconds.</summary>
    public const string Pattern = "-f lavfi -i testsrc=s=64x48:r=10:d=2 -pix_fmt yuv420p";

    public static readonly TimeSpan Timeout = TimeSpan.FromMinutes(2);

    private readonly TemporaryDirectory folder = new("skein-video-");

    /// <summary>Marks an MP4 file as a phone does: it is shown after a quarter turn clockwise.</summary>
    public static void Rotate(string path)
    {
        const int One = 1 << 16, MatrixOffset = 44;
        byte[] content = File.ReadAllBytes(path);
        Span<byte> matrix = content.AsSpan(content.AsSpan().LastIndexOf("tkhd"u8) + MatrixOffset);
        int[] values = [0, One, 0, -One, 0];
        for (int i = 0; i < values.Length; i++) BinaryPrimitives.WriteInt32BigEndian(matrix[(4 * i)..], values[i]);
        File.WriteAllBytes(path, content);
    }

    public static void Cut(string path)
    {
        using FileStream file = File.OpenWrite(path);
        file.SetLength((file.Length * 7 / 10) | 1);
    }

    /// <summary>Replaces a part of a file with zeros, as a power cut or an unfinished download does.</summary>
    public static void Erase(string path, double from, double until = 1)
    {
        byte[] content = File.ReadAllBytes(path);
        content.AsSpan((int)(from * content.Length)..(int)(until * content.Length)).Clear();
        File.WriteAllBytes(path, content);
    }

    public string PathOf(string name) => folder.PathOf(name);

    public string Make(string name, string arguments = Pattern)
    {
        Assert.SkipWhen(SystemProcesses.Current.FindOnPath("ffmpeg") is null, "needs ffmpeg; see .ci/install");
        Directory.CreateDirectory(Path.GetDirectoryName(PathOf(name))!);
        string[] all = ["-nostdin", "-v", "error", .. arguments.Split(' '), PathOf(name)];
        using Process ffmpeg = Process.Start(new ProcessStartInfo("ffmpeg", all) { WorkingDirectory = folder.FullPath })!;
        Assert.True(ffmpeg.WaitForExit(Timeout));
        Assert.Equal(0, ffmpeg.ExitCode);
        return PathOf(name);
    }

    public void Dispose() => folder.Dispose();
}
