using System.CommandLine;
using System.Net;
using Skein.Cli.LibTorch;
using Skein.Collectives.Rendezvous;
using Skein.Jobs.Functions;

namespace Skein.Cli.Functions;

/// <summary><c>skein function</c>: the stateless worker that <c>skein train --functions</c> invokes.</summary>
internal static class FunctionCommand
{
    private const int DefaultPort = 8080;

    private static readonly Option<string> Listen = NewOption.WithDefault(
        "--listen", "ADDRESS", "IP address to listen on; a container needs 0.0.0.0. The port is PORT, or else 8080", "127.0.0.1");

    public static Command Create() => NewCommand.Of(
        "function", "Serve the invocations of skein train --functions, on AWS Lambda or over HTTP", [Listen], RunAsync);

    private static async Task<int> RunAsync(ParseResult parsed)
    {
        JobSecret? secret = Usage.Of(static () => JobSecret.FromEnvironment());
        if (Variable(LambdaRuntime.Variable) is { } api)
        {
            await LibTorchFetch.EnsureThereAsync();
            await LambdaRuntime.RunAsync(api, secret, CancellationToken.None);
            return ExitCodes.Done;
        }

        IPEndPoint endpoint = ReadEndpoint(parsed);
        if (secret is null)
        {
            throw new UsageException("skein function needs SKEIN_JOB_SECRET to authenticate requests; make one with: openssl rand -hex 32");
        }

        await LibTorchFetch.EnsureThereAsync();
        await FunctionServer.RunAsync(endpoint, secret, Print, CancellationToken.None);
        return ExitCodes.Done;

        void Print(Uri address) => parsed.Print(new { Address = address }, [$"{address}"]);
    }

    private static IPEndPoint ReadEndpoint(ParseResult parsed)
    {
        string address = parsed.GetRequiredValue(Listen);
        string name = Variable("FUNCTIONS_CUSTOMHANDLER_PORT") is null ? "PORT" : "FUNCTIONS_CUSTOMHANDLER_PORT";
        ushort port = DefaultPort;
        if (Variable(name) is { } text && !Usage.TryParseNumber(text, out port))
        {
            throw new UsageException($"{name} is '{text}': it must be a port from 0 to {IPEndPoint.MaxPort}");
        }

        return Usage.Endpoint(address, port);
    }

    private static string? Variable(string name) => Environment.GetEnvironmentVariable(name) is { Length: > 0 } value ? value : null;
}
