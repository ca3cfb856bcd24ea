using System.Text.RegularExpressions;

namespace Skein.Preprocessing.Video;

/// <summary>The abilities of the installed ffmpeg.</summary>
/// <param name="Formats">The version of libavformat, which nightly builds state too.</param>
/// <param name="HasX264">Whether it has the usual H.264 encoder.</param>
internal sealed partial record FfmpegBuild(Version Formats, bool HasX264)
{
    /// <summary>The option whose value "passthrough" keeps every frame and timestamp, and its name before version 5.1.</summary>
    public const string RateMode = "-fps_mode", OldRateMode = "-vsync";

    private static readonly Version Release5 = new(59, 16), Release51 = new(59, 27);

    /// <summary>Whether a concat script can set the options of its input.</summary>
    public bool HasScriptOptions => Formats >= Release5;

    /// <summary>The arguments that pass on every frame with its own timestamp.</summary>
    public IReadOnlyList<string> Passthrough => [Formats >= Release51 ? RateMode : OldRateMode, "passthrough"];

    /// <exception cref="IOException">ffmpeg is not installed, or does not run.</exception>
    public static FfmpegBuild Query(CancellationToken cancellationToken)
    {
        using var ffmpeg = new FfmpegProcess(["-version"], TimeSpan.FromMinutes(1), cancellationToken);
        using var output = new StreamReader(ffmpeg.Output);
        ffmpeg.BeginWait();
        string text = output.ReadToEnd();
        cancellationToken.ThrowIfCancellationRequested();
        Match version = FormatsVersion().Match(text);
        if (!version.Success) throw new IOException("'ffmpeg -version' failed: install ffmpeg 4 or later");
        return new(Version.Parse(version.Groups[1].Value), text.Contains("--enable-libx264", StringComparison.Ordinal));
    }

    [GeneratedRegex(@"libavformat +([0-9]+\. *[0-9]+)")]
    private static partial Regex FormatsVersion();
}
