using System.Text.RegularExpressions;

namespace Skein.Preprocessing.Video;

/// <summary>
/// A network stream. Cameras take passwords in the user information, the path or the query, so only the scheme, host and port are shown.
/// ffmpeg reads the URL from a concat script on its standard input, because every user can read a command line.
/// </summary>
internal sealed partial class CameraInput : VideoInput
{
    // Without "file", a server's playlist or redirect reaches no local file.
    private const string Protocols = "pipe,tcp,udp,rtp,srtp,tls,http,https,httpproxy,rtmp,rtmps,srt";
    private const string Formats = $"{Containers},concat,rtsp,hls,live_flv";

    private static readonly string[] Schemes = ["rtsp", "rtsps", "http", "https", "rtmp", "rtmps", "srt", "tcp", "udp"];

    private readonly Uri url;

    private CameraInput(Uri url)
        : base($"{url.Scheme}://{url.Authority}", isLive: true) => this.url = url;

    /// <exception cref="ArgumentException">It is not the URL of a stream. The message quotes none of it.</exception>
    public static CameraInput Parse(string url)
    {
        // After an unescaped / ? or # in a password, its start would pass for the port.
        if (!Uri.TryCreate(url, UriKind.Absolute, out Uri? parsed) || !Schemes.Contains(parsed.Scheme) || parsed.Host == ""
            || parsed.Fragment != "" || parsed.PathAndQuery.Contains('@'))
        {
            throw new ArgumentException(
                $"a camera's URL needs a host and one of the schemes {string.Join(", ", Schemes)}; escape its password with "
                + "Uri.EscapeDataString", nameof(url));
        }

        return new(parsed);
    }

    public override (string[] Arguments, string Script) Prepare(CancellationToken cancellationToken)
    {
        var build = FfmpegBuild.Query(cancellationToken);
        string quoted = url.AbsoluteUri.Replace("'", @"'\''", StringComparison.Ordinal);
        string script = $"ffconcat version 1.0\nfile '{quoted}'\n";

        // UDP loses parts of large frames, and does not pass a container's NAT.
        if (build.HasScriptOptions && url.Scheme == "rtsp") script += "option rtsp_flags prefer_tcp\n";

        return (["-protocol_whitelist", Protocols, "-format_whitelist", Formats, "-f", "concat", "-safe", "0", "-i", "pipe:0"], script);
    }

    // A server's answer may repeat any part of the request.
    public override string Explain(string logged)
    {
        string text = QuotedUrl().Replace(logged, "its URL");
        string[] parts = $"{url.UserInfo}{url.PathAndQuery}".Split([':', '/', '?', '&', '=', ';'], StringSplitOptions.RemoveEmptyEntries);
        foreach (string part in parts.Concat(parts.Select(Uri.UnescapeDataString)).OrderByDescending(static part => part.Length))
        {
            text = Regex.Replace(text, $"(?<![A-Za-z0-9]){Regex.Escape(part)}(?![A-Za-z0-9])", "***");
        }

        return text;
    }

    [GeneratedRegex(@"'?[a-z]+://\S+")]
    private static partial Regex QuotedUrl();
}
