// A federated device that trains without LibTorch, for any `skein federated server`.
//   dotnet run -- https://127.0.0.1:7443 federation device-1 train.csv [test.csv]
// The second argument is a folder with the coordinator's server.crt and enrolment.token, and the third is the device's state directory.
using System.Diagnostics;
using Skein.Edge;
using Skein.Federated;

if (args.Length is not (4 or 5) || !Uri.TryCreate(args[0], UriKind.Absolute, out Uri? server))
{
    Console.Error.WriteLine("usage: EdgeDevice https://HOST:PORT CREDENTIALS_FOLDER STATE_FOLDER TRAIN.csv [TEST.csv]");
    return 2;
}

var connection = new FederatedClientOptions
{
    Server = server,
    ServerCertificate = Path.Combine(args[1], "server.crt"),
    TokenFile = Path.Combine(args[1], "enrolment.token"),
    StateDirectory = args[2],
    MaxBytesPerDay = 500 << 20,
};
var options = new EdgeOptions { Data = args[3], TestData = args.ElementAtOrDefault(4), Threads = 1, MemoryLimit = 48 << 20 };

try
{
    using var device = new EdgeClient(connection, options);
    // A real device calls device.Add(record) whenever it has a new labelled record, online or not.
    int rounds = 0;
    while (true)
    {
        // A phone's background task makes these two calls, and ends. A device that stays awake can call device.RunAsync() instead.
        device.ExpireRecords(TimeSpan.FromDays(30));
        EdgeRound round = await device.RunRoundAsync(wait: TimeSpan.FromMinutes(10));

        if (round.HasContributed) rounds++;
        if (device.Published is { } model) Console.WriteLine($"serving model {model.Number}, from round {model.Round}");
        if (round.IsFinished) break;

        // It wakes a little early, to be connected when the round starts.
        TimeSpan pause = round.NextRound ?? TimeSpan.FromSeconds(round.HasContributed ? 0 : 5);
        await Task.Delay(0.9 * pause);
    }

    using var predictor = EdgePredictor.Open(device.ModelPath, options.Threads);
    Console.WriteLine($"client {device.Client} took part in {rounds} rounds; the model is {device.ModelPath}");
    Console.WriteLine($"inputs: {string.Join(", ", predictor.Inputs.Select(input => input.Name))}");
    using var process = Process.GetCurrentProcess();
    Console.WriteLine(
        $"peak memory {process.PeakWorkingSet64 / 1e6:0} MB, processor time {process.TotalProcessorTime.TotalSeconds:0.00} s");
    return 0;
}
catch (Exception error) when (error is FederatedException or InvalidDataException or IOException)
{
    Console.Error.WriteLine(error.Message);
    return 1;
}
