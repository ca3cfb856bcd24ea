using Skein.Federated.Devices.Protocol;
using Skein.Jobs.Federated;

namespace Skein.Cli.Tests;

/// <summary>Federations of annotated images whose parties all stop within a round.</summary>
[Trait("Tier", "Full")]
public sealed class InterruptedImageFederationTests
{
    [Theory]
    [InlineData("detection", Traits = ["Duration", "Long"])]
    [InlineData("segmentation")]
    public async Task A_resumed_round_gives_the_model_and_the_score_of_an_uninterrupted_run(string task)
    {
        using JobFederation whole = new(), interrupted = new();
        using var stop = new CancellationTokenSource();
        string[] data = [Write(first: 0), Write(first: 10)];
        var schema = SchemaFiles.Draft(new() { Task = task, ImageSize = 32 }, data[0]);
        var job = new CoordinatorJob { Schema = schema, MinimumClients = 2, Rounds = 2, LocalEpochs = 1 };
        (TrainSummary expected, _) = await whole.RunAsync(job, site => Join(whole, site));

        Task server = await interrupted.StartAsync(job);
        DeviceJob failing = Join(interrupted, 1);
        failing = failing with { Options = failing.Options with { Sent = new(failing.Options) { Observer = StopBeforeUpdate } } };
        Task sites = Task.WhenAll(Join(interrupted, 0).RunAsync(stop.Token), failing.RunAsync(stop.Token));
        await Assert.ThrowsAnyAsync<OperationCanceledException>(() => sites.WaitAsync(JobFederation.Timeout));
        await interrupted.StopAsync(server);
        (TrainSummary resumed, _) = await interrupted.RunAsync(job, site => Join(interrupted, site));

        Assert.Equal(expected.ParameterChecksum, resumed.ParameterChecksum);
        Assert.Equal(expected.TestMetrics!, resumed.TestMetrics!);

        void StopBeforeUpdate(object message)
        {
            if (message is not Update { Round: 2 }) return;
            stop.Cancel();
            stop.Token.ThrowIfCancellationRequested();
        }

        string Write(int first) => task == "detection"
            ? new Camera("red").Write(whole.PathOf($"data{first}"), frames: 10, first)
            : Phantom.Write(whole.PathOf($"data{first}"), Enumerable.Range(first, 6).Select(static number => new Phantom(number)));

        DeviceJob Join(JobFederation federation, int site)
        {
            DeviceJob device = federation.Device($"site{site}", data[site]);
            return device with { Options = device.Options with { Client = site } };
        }
    }
}
