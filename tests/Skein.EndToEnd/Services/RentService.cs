using System.Net;
using System.Text.Json;
using System.Text.RegularExpressions;
using static Skein.EndToEnd.RentDatabase;

namespace Skein.EndToEnd;

/// <summary>One process of samples/HostedService, with clients that ask for predictions from its first moment to its last.</summary>
internal sealed class RentService : IAsyncDisposable
{
    private const string Listening = "Now listening on: ";

    private static readonly string[] CommonArguments =
    [
        "--urls=http://127.0.0.1:0", "--Interval=00:00:00.1", "--Logging:Console:FormatterName=simple",
        "--Logging:Console:FormatterOptions:SingleLine=true", "--Logging:LogLevel:HostedService=Debug",
        // It logs every unhealthy result as an error.
        "--Logging:LogLevel:Microsoft.Extensions.Diagnostics=None",
    ];

    private readonly CancellationTokenSource ended = new();
    private Task<List<Answer>>[] clients = [];

    private RentService(SkeinProcess process) => Process = process;

    /// <summary>Each client asks about one of these.</summary>
    public static Flat[] Questions { get; } = [new(50, 1, "d0"), new(100, 5, "d0")];

    public SkeinProcess Process { get; }

    public HttpClient Http { get; } = new(new SocketsHttpHandler { UseProxy = false });

    public string[] Log => [.. Process.Output, .. Process.Errors];

    /// <summary>Whether a client has lost its connection.</summary>
    public bool HasDroppedClient => clients.Any(static client => client.IsCompleted);

    /// <summary>Starts the service in a folder, and waits until it listens.</summary>
    public static async Task<RentService> StartAsync(
        string program, string folder, (string Name, string? Value)[] variables, params string[] arguments)
    {
        (string, string?)[] environment = [("XDG_CACHE_HOME", Path.Combine(folder, "cache")), .. variables];
        string[] command = [program, .. CommonArguments, .. arguments];
        var service = new RentService(SkeinProcess.StartIn(folder, "dotnet", environment, command));
        try
        {
            service.Http.BaseAddress = new((await service.WaitForAsync(Listening)).Split(Listening)[1]);
            service.clients = [.. Questions.Select(service.AskRepeatedlyAsync)];
            return service;
        }
        catch
        {
            await service.DisposeAsync();
            throw;
        }
    }

    public static bool IsFailure(string line) => Regex.IsMatch(line, "^(fail: |crit: |Unhandled exception)");

    /// <summary>Returns the first line that matches a pattern. The test fails if the service reports a failure before it.</summary>
    public async Task<string> WaitForAsync(string pattern)
    {
        bool IsAwaited(string line) => Regex.IsMatch(line, pattern) || IsFailure(line);
        await Process.WaitForLinesAsync(1, IsAwaited);
        string found = Log.First(IsAwaited);
        Assert.False(IsFailure(found), string.Join('\n', Log));
        return found;
    }

    /// <summary>Returns the status and the rent; a null status if the connection fails.</summary>
    public async Task<Answer> AskAsync(Flat flat)
    {
        try
        {
            using HttpResponseMessage response = await Http.PostAsJsonAsync("/predict", flat);
            if (!response.IsSuccessStatusCode) return new(response.StatusCode, null);
            return new(response.StatusCode, (await response.Content.ReadFromJsonAsync<JsonElement>()).GetProperty("rent").GetSingle());
        }
        catch (HttpRequestException)
        {
            return new(null, null);
        }
    }

    /// <summary>Ends the clients, and returns the answers to each of the <see cref="Questions"/> in order.</summary>
    public async Task<List<Answer>[]> CollectAnswersAsync()
    {
        await ended.CancelAsync();
        return await Task.WhenAll(clients);
    }

    public async ValueTask DisposeAsync()
    {
        await CollectAnswersAsync();
        await Process.DisposeAsync();
        Http.Dispose();
        ended.Dispose();
    }

    private async Task<List<Answer>> AskRepeatedlyAsync(Flat flat)
    {
        using var pace = new PeriodicTimer(TimeSpan.FromMilliseconds(25));
        List<Answer> answers = [];
        while (!ended.IsCancellationRequested)
        {
            answers.Add(await AskAsync(flat));
            // Another program may soon get the port of a service that has stopped listening.
            if (answers[^1].Status is null) break;
            await pace.WaitForNextTickAsync();
        }

        return answers;
    }

    internal sealed record Answer(HttpStatusCode? Status, float? Rent);
}
