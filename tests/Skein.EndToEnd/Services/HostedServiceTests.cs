using System.Net;
using System.Text.Json;
using System.Text.RegularExpressions;
using Skein.Edge;
using Skein.TestKit;
using static Skein.EndToEnd.RentDatabase;
using static Skein.EndToEnd.StopMeans;

namespace Skein.EndToEnd;

/// <summary>
/// Stops samples/HostedService 30 times. After every restart it must train without help, and every request that it accepts must get an
/// answer from a whole model, once a first one exists. <c>FAULT_TEST_SEED</c> varies the stops.
/// </summary>
/// <remarks>Each process completes the retraining that its predecessor has left, gets new rows, and is stopped in the next one.</remarks>
[Trait("Part", "faults")]
[Trait("Platform", "Linux")]
[Trait("Workers", "Cold")]
public sealed class HostedServiceTests(ITestOutputHelper output) : IDisposable
{
    private static readonly string Program = SampleTests.PathOf("HostedService");
    private static readonly int Seed = int.Parse(Environment.GetEnvironmentVariable("FAULT_TEST_SEED") ?? "0");

    private readonly string folder = Directory.CreateTempSubdirectory("skein-service-").FullName;

    private string Run => Path.Combine(folder, "state", "run");

    public void Dispose() => Directory.Delete(folder, recursive: true);

    [Fact]
    public Task A_service_resumes_after_its_token_and_starts_again_on_new_rows_after_a_kill() => StopAndRestartAsync(
        new("trees", Workers: 1, SavesOften: false), seed: 10,
        [new(StopPhase.Training, Token, AddsRows: false), new(StopPhase.Saving, Kill, AddsRows: true)]);

    [Fact]
    public Task A_killed_service_leaves_no_worker_and_resumes() =>
        StopAndRestartAsync(new("trees", Workers: 2, SavesOften: true), seed: 11, [new(StopPhase.Training, Kill, AddsRows: false)]);

    // Across the six cases, each phase meets every means of stopping with and without new rows.
    [Theory]
    [InlineData(0, "trees", 1)]
    [InlineData(1, "mlp", 2)]
    [InlineData(2, "trees", 2)]
    [InlineData(3, "auto", 2)]
    [InlineData(4, "mlp", 1)]
    [InlineData(5, "auto", 1)]
    [Trait("Duration", "Long")]
    public Task A_service_survives_a_stop_in_every_phase(int number, string model, int workers)
    {
        ServiceStop[] stops =
        [
            .. from phase in Enum.GetValues<StopPhase>()
               let variant = Seed + number + (int)phase
               select new ServiceStop(phase, (StopMeans)(variant % 3), AddsRows: variant % 2 == 1),
        ];
        new Random(Seed + number).Shuffle(stops);
        bool savesOften = stops.Any(static stop => stop is { Phase: StopPhase.Training, Means: Kill });
        return StopAndRestartAsync(new(model, workers, savesOften), number, stops);
    }

    [Fact]
    [Trait("Duration", "Long")]
    public async Task A_service_on_PostgreSQL_survives_stops()
    {
        await using PostgresServer? server = await PostgresServer.StartAsync();
        Assert.SkipWhen(server is null, "PostgreSQL is not installed (Debian: apt-get install postgresql)");
        string[] address = server.Address.Split('@');
        ServiceStop[] stops =
        [
            new(StopPhase.Training, Terminate, AddsRows: false), new(StopPhase.Exporting, Kill, AddsRows: true),
            new(StopPhase.Saving, Kill, AddsRows: false),
        ];

        await StopAndRestartAsync(
            new("mlp", Workers: 1, SavesOften: true), seed: 12, stops,
            $"Host={address[1]};Username={address[0]};Password={server.Password};Database=postgres");
    }

    [Fact]
    [Trait("Duration", "Long")]
    public async Task A_service_takes_rentals_and_serves_an_earlier_version_in_place_of_a_damaged_one()
    {
        using var database = new RentDatabase(folder, postgres: null);
        var flat = new Flat(75, 2, "centre");
        RentService.Answer answer;
        await using (RentService first = await RentService.StartAsync(Program, folder, []))
        {
            var rentals = JsonElement.Parse(await File.ReadAllTextAsync(Repository.PathOf("samples/HostedService/rentals.json")));
            (await first.Http.PostAsJsonAsync("/rentals", rentals)).EnsureSuccessStatusCode();
            await first.WaitForAsync("Serving version 1,");
            answer = await first.AskAsync(flat);
            Assert.Equal(HttpStatusCode.BadRequest, (await first.Http.PostAsJsonAsync("/predict", new { Aera = 75 })).StatusCode);
        }

        StoredVersion good = Assert.Single(await database.ReadVersionsAsync());
        await database.AddVersionAsync(good with { Content = good.Content[..(good.Content.Length / 2)] });
        await using RentService second = await RentService.StartAsync(Program, folder, []);

        Assert.Equal(120, await database.CountRentalsAsync());
        // The rents in the file are 200 + 10 * area + 20 * floor, and 300 more in the centre.
        Assert.Equal(1290, answer.Rent!.Value, tolerance: 120f);
        Assert.Equal(answer, await second.AskAsync(flat));
        await second.WaitForAsync("Skipping version 2:");
    }

    private static async Task AssertHealthAsync(RentService service, bool isReady)
    {
        Assert.Equal(isReady, (await service.Http.GetAsync("/health/ready")).IsSuccessStatusCode);
        Assert.True((await service.Http.GetAsync("/health/live")).IsSuccessStatusCode);
    }

    /// <summary>Returns the numbers that a pattern captures in the log of the retraining on the rentals up to a given one.</summary>
    private static long[] FindNumbers(RentService service, int lastRental, string pattern) =>
    [
        .. service.Process.Output.SkipWhile(line => !line.EndsWith($"Training on the rentals up to {lastRental}", StringComparison.Ordinal))
            .Select(line => Regex.Match(line, pattern)).Where(static match => match.Success)
            .Select(static match => long.Parse(match.Groups[1].Value)),
    ];

    private async Task StopAndRestartAsync(Job job, int seed, ServiceStop[] stops, string? postgres = null)
    {
        var random = new Random((100 * Seed) + seed);
        using var database = new RentDatabase(folder, postgres);
        int versionsAtStart = 0;
        long? resumableStep = null;
        foreach (ServiceStop? stop in (ServiceStop?[])[.. stops, null])
        {
            (string, string?)[] stopping = stop?.Arrange(database.Rows + BatchRows, job.ReportsEveryStep, job.SavesOften, random) ?? [];
            await using RentService service =
                await RentService.StartAsync(Program, folder, [("ConnectionStrings__Postgres", postgres), .. stopping], job.Arguments);
            if (database.Rows == 0) await AssertHealthAsync(service, isReady: false);
            else await AssertRecoversAsync(service, database, resumableStep);
            Assert.False(service.HasDroppedClient);

            if (stop is null) service.Process.Signal(SkeinProcess.Terminate);
            else await RetrainUntilStoppedAsync(service, database, stop);
            Assert.Equal(stop?.Means == Kill ? 128 + SkeinProcess.Kill : 0, await service.Process.ExitAsync(SkeinProcess.Prompt));
            await service.Process.NothingLeftAsync(SkeinProcess.Prompt);
            // Workers that get their own SIGTERM may end before the host has cancelled its token, which the service logs as a failure.
            bool mayLoseWorkers = stop?.Means == Terminate && job.Workers > 1;
            Assert.True(mayLoseWorkers || !service.Log.Any(RentService.IsFailure), string.Join('\n', service.Log));

            List<StoredVersion> versions = await database.ReadVersionsAsync();
            AssertAnswers(await service.CollectAnswersAsync(), versions, versionsAtStart);
            versionsAtStart = versions.Count;
            bool isStored = versions.LastOrDefault()?.LastRental == database.Rows;
            resumableStep = stop is null || isStored ? null : FindResumableStep(service, database, stop);
            output.WriteLine($"  model stored: {isStored}; resumable step: {resumableStep}");
            if (stop?.AddsRows != true) continue;
            await database.AddBatchAsync();
            resumableStep = null;
        }
    }

    private async Task RetrainUntilStoppedAsync(RentService service, RentDatabase database, ServiceStop stop)
    {
        await database.AddBatchAsync();
        output.WriteLine($"{stop}: {await service.WaitForAsync("^STOP at ")}");
        if (stop.Means != Terminate) return;
        foreach (int worker in service.Process.Descendants) SkeinProcess.TrySignal(worker, SkeinProcess.Terminate);
    }

    /// <summary>Returns the step that the stopped job has saved, or null. Only a kill may lose steps.</summary>
    private long? FindResumableStep(RentService service, RentDatabase database, ServiceStop stop)
    {
        long[] trained = FindNumbers(service, database.Rows, @"Trained (\d+) steps");
        // Until the first step, the folder may hold the checkpoints of the previous retraining.
        if (stop.Phase == StopPhase.Preparing && trained.Length == 0) return null;
        string checkpoints = Path.Combine(Run, "checkpoints");
        long? saved = (Directory.Exists(checkpoints) ? Directory.GetDirectories(checkpoints, "step-*") : [])
            .Where(static step => File.Exists(Path.Combine(step, "index.json")) && !File.Exists(Path.Combine(step, "superseded")))
            .Max(static step => (long?)long.Parse(step.Split('-')[^1]));
        bool isFinished = File.Exists(Path.Combine(Run, "summary.json"));
        bool mayLackCheckpoint = stop.Means == Kill && (stop.Phase != StopPhase.Training || isFinished);
        long minStep = stop.Means == Kill ? 1 : trained.LastOrDefault();
        bool isSaved = mayLackCheckpoint || (saved ?? 0) >= minStep;
        Assert.True(isSaved, $"the checkpoint has step {saved}, after\n{string.Join('\n', service.Log)}");
        return saved;
    }

    private async Task AssertRecoversAsync(RentService service, RentDatabase database, long? resumableStep)
    {
        await service.WaitForAsync($"Serving version .* up to {database.Rows}$");
        await AssertHealthAsync(service, isReady: true);
        Flat newest = FlatNear(database.Rows);
        Assert.Equal(RentOf(newest), (await service.AskAsync(newest)).Rent!.Value, DistrictSurcharge / 3);

        string log = string.Join('\n', service.Log);
        if (resumableStep is { } step)
        {
            Assert.True(FindNumbers(service, database.Rows, @"resumed from .* \(step (\d+)\)").Contains(step), log);
            Assert.True(FindNumbers(service, database.Rows, @"Trained (\d+) steps").All(trained => trained >= step), log);
        }

        if (!log.Contains("Training on the rentals", StringComparison.Ordinal)) return;
        Assert.Empty(Directory.GetFiles(Path.Combine(folder, "cache", "skein", "records")));
        Assert.DoesNotContain(
            Directory.GetFileSystemEntries(folder, "*", SearchOption.AllDirectories),
            static path => Path.GetExtension(path) is ".tmp" or ".old");
    }

    /// <summary>Checks that the stored versions answered each client in their order, beginning with the latest at the start.</summary>
    private void AssertAnswers(List<RentService.Answer>[] answersOfClients, List<StoredVersion> versions, int versionsAtStart)
    {
        foreach ((Flat question, List<RentService.Answer> answers) in RentService.Questions.Zip(answersOfClients))
        {
            List<float> expected = versions.ConvertAll(version => Predict(version, question));
            Assert.All(expected, rent => Assert.Equal(RentOf(question), rent, DistrictSurcharge / 3));
            int served = versionsAtStart - 1;
            foreach (RentService.Answer answer in answers.Where(static answer => answer.Status is not null))
            {
                if (served < 0 && answer.Status == HttpStatusCode.ServiceUnavailable) continue;
                Assert.Equal(HttpStatusCode.OK, answer.Status);
                served = expected.IndexOf(answer.Rent!.Value, Math.Max(served, 0));
                Assert.True(served >= 0, $"{answer.Rent} is from none of the current versions: {string.Join(", ", expected)}");
            }
        }

        output.WriteLine($"  {answersOfClients.Sum(static answers => answers.Count(static answer => answer.Rent is not null))} answers");
    }

    private float Predict(StoredVersion version, Flat flat)
    {
        string file = Path.Combine(folder, "version.onnx");
        File.WriteAllBytes(file, version.Content);
        using var model = EdgePredictor.Open<Flat>(file);
        return model.Predict(flat).Value!.Value;
    }

    private sealed record Job(string Model, int Workers, bool SavesOften)
    {
        // A blend has five steps, and workers in other processes report twice a second.
        public bool ReportsEveryStep => Model != "auto" && Workers == 1;

        public string[] Arguments => [$"--Job:Model={Model}", $"--Job:Workers={Workers}", .. SavesOften ? [Interval] : (string[])[]];

        private string Interval => $"--Job:CheckpointEvery={(Model == "auto" ? 1 : 20)}";
    }
}
