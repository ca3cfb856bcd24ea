using System.Security.Cryptography;
using System.Text;
using System.Text.RegularExpressions;

namespace Skein.Hosting.Observability.Dashboard;

/// <summary>The files of the dashboard's page, which are part of this assembly.</summary>
internal static partial class DashboardPage
{
    /// <summary>The page itself.</summary>
    public const string Index = "index.html";

    private const string Resources = "dashboard/";

    private const string Program = "app.js";

    // Each uses those before it.
    private static readonly string[] Modules =
    [
        "dom.js", "nodes.js", "format.js", "api.js", "picture.js", "chart.js", "heat.js", "timeline.js", "clients.js", "events.js",
        "language.js", "quality.js", "forecast.js", "detection.js", "masks.js", "mistakes.js", "sent.js", "result.js", "curves.js",
        "ranks.js", "logs.js", "settings.js", "study.js", Program,
    ];

    // As one file: a browser would ask for a module only when it has read the one that uses it.
    private static readonly string AllModules = string.Concat(Modules.Select(static name => ModuleSyntax().Replace(Text(name), "")));

    /// <summary>Returns a file and its type; null where there is none of that name.</summary>
    public static (byte[] Content, string Type)? Find(string name)
    {
        string? type = Path.GetExtension(name) switch
        {
            ".html" => "text/html; charset=utf-8",
            ".js" => "text/javascript; charset=utf-8",
            ".css" => "text/css; charset=utf-8",
            ".svg" => "image/svg+xml",
            _ => null,
        };
        byte[]? content = type is null ? null : name == Program ? Encoding.UTF8.GetBytes(AllModules) : Read(name);
        return content is null ? null : (content, type!);
    }

    /// <summary>The page with the answers to what it asks first.</summary>
    /// <param name="answers">As JSON without any <c>&lt;</c>.</param>
    public static byte[] With(string answers) => Encoding.UTF8.GetBytes(Text(Index).Replace(
        "</head>", $"  <script type=\"application/json\" id=\"early\">{answers}</script>\n</head>", StringComparison.Ordinal));

    /// <summary>The page as one file that needs no other, and has its answers with it.</summary>
    /// <param name="title">Of the page.</param>
    /// <param name="answers">As JSON without any <c>&lt;</c>.</param>
    public static string Alone(string title, string answers)
    {
        (string Tag, string Content)[] parts =
        [
            ("style", Text("uplot.css")), ("style", Text("style.css")),
            ("script", $"/*\n{Text("uplot-LICENSE.txt")}\n*/\n{Text("uplot.js")}"), ("script type=\"module\"", AllModules),
        ];
        string policy = string.Concat(parts.Select(static part => $" 'sha256-{Hash(part.Content)}'"));
        string head =
            $"""
            <meta http-equiv="Content-Security-Policy" content="default-src 'none'; img-src data:; style-src{policy}; script-src{policy}">
            <script type="application/json" id="answers">{answers}</script>
            """;
        string content = string.Concat(parts.Select(static part => $"<{part.Tag}>{part.Content}</{part.Tag.Split(' ')[0]}>\n"));
        return References().Replace(Text(Index), "")
            .Replace("<title>Skein</title>", $"<title>{title}</title>\n{head}\n{content}", StringComparison.Ordinal);
    }

    private static string Text(string name) => Encoding.UTF8.GetString(Read(name)!);

    private static byte[]? Read(string name)
    {
        using Stream? resource = typeof(DashboardPage).Assembly.GetManifestResourceStream(Resources + name);
        if (resource is null) return null;
        byte[] content = new byte[resource.Length];
        resource.ReadExactly(content);
        return content;
    }

    private static string Hash(string content) => Convert.ToBase64String(SHA256.HashData(Encoding.UTF8.GetBytes(content)));

    [GeneratedRegex(@"^import .*;\n|^export (?=(async )?(function|const|let|class))", RegexOptions.Multiline)]
    private static partial Regex ModuleSyntax();

    [GeneratedRegex(@"^ *<(link|script) .*>\n", RegexOptions.Multiline)]
    private static partial Regex References();
}
