using System.CommandLine;
using System.Net;
using Skein.Cli.Checkpoints;
using Skein.Hosting.Launching;
using Skein.Hosting.Observability.Dashboard;

namespace Skein.Cli.Observability;

/// <summary>Runs <c>skein dashboard</c>: runs in a browser.</summary>
internal static class DashboardCommand
{
    // The same each time, so that tunnels and bookmarks stay right.
    private const int UsualPort = 6160;
    private const string UsualFolder = "runs";

    private static readonly Argument<string[]> Directories = new("RUN_DIR")
    {
        Description = $"Run directories, or directories or URLs (s3://, az://) that contain them [default: {UsualFolder}]",
        Arity = ArgumentArity.ZeroOrMore,
    };

    private static readonly Option<int?> Port = NewOption.Number<int?>(
        "--port", "P", $"Port to listen on; 0 picks a free port [default: {UsualPort}, or a free port if that is taken]");

    private static readonly Option<string> Listen = NewOption.WithDefault(
        "--listen", "ADDRESS",
        "IP address to listen on; a non-loopback address exposes the dashboard to other hosts over unencrypted HTTP", "127.0.0.1");

    public static Command Create() => NewCommand.Of(
        "dashboard", "Serve a web dashboard for live and finished runs", [Directories, Port, Listen, CheckpointPlace.Endpoint], ServeAsync);

    private static async Task<int> ServeAsync(ParseResult parsed)
    {
        string[] folders = Folders(parsed);
        IPEndPoint endpoint = Usage.Endpoint(parsed.GetRequiredValue(Listen), parsed.GetValue(Port) ?? UsualPort);
        using var interruption = new Interruption();
        await using Dashboard dashboard = await StartAsync(folders, endpoint, mayMove: !parsed.IsWritten(Port), interruption.Token);
        if (dashboard.Runs == 0)
        {
            Messages.Report($"there are no runs in {string.Join(", ", folders)} yet: they will appear when they start");
        }

        parsed.Print(new { dashboard.Address }, [$"{dashboard.Address}"]);
        await Task.Delay(Timeout.Infinite, interruption.Token);
        return 0;
    }

    private static async Task<Dashboard> StartAsync(
        string[] folders, IPEndPoint endpoint, bool mayMove, CancellationToken cancellationToken)
    {
        try
        {
            return await Dashboard.StartAsync(folders, endpoint, cancellationToken);
        }
        catch (IOException) when (mayMove)
        {
            return await Dashboard.StartAsync(folders, new IPEndPoint(endpoint.Address, 0), cancellationToken);
        }
    }

    private static string[] Folders(ParseResult parsed) =>
        parsed.GetValue(Directories) is { Length: > 0 } named
            ? [.. named.Select(run => RunArgument.Open(parsed, run, follows: true))]
            : [UsualFolder];
}
