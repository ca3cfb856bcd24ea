using System.Collections.Concurrent;
using System.Net;
using System.Text.Json;
using Skein.Collectives.Rendezvous;
using Skein.Jobs.Strategies.Functions;
using Skein.TestKit;

namespace Skein.EndToEnd.Cloud;

/// <summary>Local SGD on real <c>skein function</c> processes ends with the bits of the same job on worker processes.</summary>
[Trait("Part", "clusters")]
[Trait("Workers", "Cold")]
public sealed class FunctionTests(TrainingRuns runs) : IDisposable
{
    private static readonly (string, string?) Secret = ("SKEIN_JOB_SECRET", SkeinProcess.Secret(43));

    private readonly string folder = Directory.CreateTempSubdirectory("skein-functions-").FullName;

    private static CancellationToken Token => TestContext.Current.CancellationToken;

    public void Dispose() => Directory.Delete(folder, recursive: true);

    [Fact]
    public async Task A_table_survives_a_new_file_lost_answers_late_duplicates_a_short_time_limit_and_a_killed_driver()
    {
        Directory.CreateDirectory(PathOf("days"));
        File.Copy(Repository.PathOf("data/penguins.csv"), PathOf("days/monday.csv"));
        // Three steps per epoch, so validations fall inside rounds.
        string[] job = [PathOf("days"), .. "--target species --epochs 4 --local-steps 4 --max-gradient-norm 0.1".Split(' ')];
        JsonElement expected = await runs.OnceAsync([.. job, "--strategy", "local-sgd", "--workers", "2"]);

        await using var function = SkeinProcess.Start([Secret, ("PORT", "0")], "function");
        Uri address = await AddressAsync(function);
        await AssertRefusesStrangersAsync(address);
        using var client = new FunctionClient(address, JobSecret.FromHex(Secret.Item2!), null);
        var held = new ConcurrentQueue<Invocation>();
        var arrival = new Lazy<FileInfo>(() => new FileInfo(PathOf("days/monday.csv")).CopyTo(PathOf("days/tuesday.csv")));
        var reached = new TaskCompletionSource();
        (int count, bool holds) = (0, true);
        await using LoopbackFunction platform = await LoopbackFunction.StartAsync(async (request, hungUp) =>
        {
            // A file arrives after the driver has listed the folder, and before the function does.
            _ = arrival.Value;
            if (Volatile.Read(ref holds) && request.From.Step >= 6)
            {
                held.Enqueue(request);
                reached.TrySetResult();
                await Task.Delay(Timeout.Infinite, hungUp);
            }

            // The killed driver's invocations run late, beside those of its successor.
            if (!Volatile.Read(ref holds) && held.TryDequeue(out Invocation? late)) await client.SendAsync(late, hungUp);
            InvocationResult result = await client.SendAsync(request, hungUp);
            return Interlocked.Increment(ref count) % 5 == 0 ? null : result;
        });
        job = [.. job, "--functions", $"{platform.Url}", "--storage", PathOf("storage"), "--resume"];
        await using (SkeinProcess killed = Start(job, "functions"))
        {
            Task<int> exit = killed.ExitAsync();
            Assert.True(await Task.WhenAny(reached.Task, exit) != exit, string.Join('\n', killed.Errors));
            killed.Signal(SkeinProcess.Kill);
            await exit;
        }

        Volatile.Write(ref holds, false);
        JsonElement result = await TrainAsync([.. job, "--function-timeout", "0.001", "--function-price", "0.5"], "functions");

        AssertSameModel(expected, result);
        Assert.Equal(6, result.GetProperty("resumed_from_step").GetInt32());
        // Rounds end after steps 3, 4 and 6; from then on the time limit allows one step per invocation.
        Assert.Equal(2 * (3 + 6), result.GetProperty("invocations").GetInt32() - result.GetProperty("retries").GetInt32());
        Assert.True(result.GetProperty("retries").GetInt32() > 0);
        Assert.Equal(0.5 * result.GetProperty("function_seconds").GetDouble(), result.GetProperty("function_cost").GetDouble());
        Assert.Equal(0.5 * result.GetProperty("process_seconds").GetDouble(), result.GetProperty("process_cost").GetDouble());
        Assert.Empty(Directory.GetFiles(PathOf("storage"), "step-3.*", SearchOption.AllDirectories));
    }

    [Fact]
    [Trait("Platform", "Unix")]
    [Trait("Duration", "Long")]
    public async Task Streaming_DiLoCo_on_the_Lambda_runtime_API_survives_a_fifth_of_the_invocations_being_killed()
    {
        string modules = Repository.PathOf(".ci");
        Assert.SkipUnless(Directory.Exists($"{modules}/node_modules/@vercel/fun"), "@vercel/fun is not installed (.ci/install)");
        string[] job = "digits --optimizer adam --outer diloco --local-steps 8 --fragments 2 --max-steps 14".Split(' ');
        JsonElement expected = await runs.OnceAsync([.. job, "--strategy", "local-sgd", "--workers", "2"]);

        await File.WriteAllLinesAsync(
            PathOf("bootstrap"), ["#!/bin/sh", "echo $$ > pid", $"exec dotnet '{SkeinProcess.Program}' function"], Token);
        if (!OperatingSystem.IsWindows()) File.SetUnixFileMode(PathOf("bootstrap"), UnixFileMode.UserRead | UnixFileMode.UserExecute);
        await using var lambda = SkeinProcess.StartProgram(
            "node", [Secret, ("XDG_CACHE_HOME", PathOf("cache"))], Repository.PathOf("tests/Skein.EndToEnd/Cloud/function-url.mjs"),
            modules, folder);
        JsonElement result =
            await TrainAsync([.. job, "--functions", $"{await AddressAsync(lambda)}", "--storage", PathOf("storage")], "functions");

        AssertSameModel(expected, result);
        Assert.Equal(2 * 4, result.GetProperty("invocations").GetInt32() - result.GetProperty("retries").GetInt32());
        Assert.True(result.GetProperty("retries").GetInt32() > 0);
    }

    [Fact]
    [Trait("Platform", "Unix")]
    [Trait("Duration", "Long")]
    public async Task SIGTERM_in_the_first_and_a_later_round_loses_no_step_that_a_function_has_taken()
    {
        string[] job = "digits --optimizer adam --outer diloco --local-steps 8 --fragments 2 --max-steps 14".Split(' ');
        JsonElement expected = await runs.OnceAsync([.. job, "--strategy", "local-sgd", "--workers", "2"]);
        await using var function = SkeinProcess.Start([Secret, ("PORT", "0")], "function");
        using var client = new FunctionClient(await AddressAsync(function), JobSecret.FromHex(Secret.Item2!), null);
        var files = new Training.Checkpointing.FolderStorage(PathOf("storage"));
        var stepsOfFirst = new ConcurrentQueue<int>();
        SkeinProcess? driver = null;
        await using LoopbackFunction platform = await LoopbackFunction.StartAsync(async (request, hungUp) =>
        {
            if (request is { Worker: 0, From.Step: 0 or 8 })
            {
                driver!.Signal(SkeinProcess.Terminate);
                var round = new RoundFiles(files, request.JobId);
                while (!round.IsStopRequested(request.Until)) await Task.Delay(20, hungUp);
            }

            InvocationResult result = await client.SendAsync(request, hungUp);
            if (request.Worker == 0) stepsOfFirst.Enqueue(result.Steps);
            return result;
        });
        job = [.. job, "--functions", $"{platform.Url}", "--storage", PathOf("storage"), "--resume", "--grace", "120"];

        for (int stop = 0; stop < 2; stop++)
        {
            await using (driver = Start(job, "run")) Assert.True(await driver.ExitAsync() == 75, string.Join('\n', driver.Errors));
        }

        AssertSameModel(expected, await TrainAsync(job, "run"));
        // Rounds have four steps, and a stopped invocation takes one.
        Assert.Equal([1, 3, 4, 1, 3, 2], stepsOfFirst);
    }

    [Fact]
    public async Task A_job_that_the_function_refuses_leaves_no_file()
    {
        await using LoopbackFunction platform =
            await LoopbackFunction.StartAsync(static (_, _) => Task.FromResult<InvocationResult?>(InvocationResult.Unauthorized));
        await using SkeinProcess driver = Start(["--functions", $"{platform.Url}", "--storage", PathOf("storage")], "run");
        Assert.Equal(2, await driver.ExitAsync());
        Assert.Contains("SKEIN_JOB_SECRET", Assert.Single(driver.Errors), StringComparison.Ordinal);
        Assert.Empty(Directory.GetFileSystemEntries(folder));
    }

    private static void AssertSameModel(JsonElement expected, JsonElement actual)
    {
        Assert.Equal(expected.Losses(), actual.Losses());
        Assert.Equal(expected.Checksum(), actual.Checksum());
        Assert.Equal(Weights(expected), Weights(actual));
        Assert.Equal(2, actual.GetProperty("workers").GetInt32());

        static byte[] Weights(JsonElement run) => File.ReadAllBytes(Path.Combine(run.RunDirectory(), "model", "model.safetensors"));
    }

    private static async Task AssertRefusesStrangersAsync(Uri address)
    {
        Assert.True(address.IsLoopback);
        using var http = new HttpClient(new SocketsHttpHandler { UseProxy = false }) { Timeout = TimeSpan.FromMinutes(4) };
        using HttpResponseMessage anonymous = await http.GetAsync(address, Token);
        http.DefaultRequestHeaders.Authorization = new("Bearer", SkeinProcess.Secret(44));
        using HttpResponseMessage wrong = await http.PostAsync(address, null, Token);
        Assert.Equal((HttpStatusCode.Unauthorized, HttpStatusCode.Unauthorized), (anonymous.StatusCode, wrong.StatusCode));
    }

    private static async Task<Uri> AddressAsync(SkeinProcess server)
    {
        await server.WaitForLinesAsync(1, static line => line.StartsWith("http://", StringComparison.Ordinal));
        return new Uri(server.Output[0]);
    }

    private SkeinProcess Start(string[] job, string run) => SkeinProcess.Start(
        [Secret], ["train", .. job, "--strategy", "local-sgd", "--workers", "2", "--run-dir", PathOf(run), "--json"]);

    private async Task<JsonElement> TrainAsync(string[] job, string run)
    {
        await using SkeinProcess process = Start(job, run);
        return await TrainingResult.OfAsync(process);
    }

    private string PathOf(string name) => Path.Combine(folder, name);
}
