using Microsoft.Extensions.DependencyInjection;
using Microsoft.Extensions.Hosting;
using Microsoft.Extensions.Logging;
using Skein.Collectives;
using Skein.Training;
using Skein.Workloads;
using static TorchSharp.torch;

namespace Skein.TrainingWorker;

/// <summary>A background service that trains with a <see cref="Trainer"/> until it is done or its host stops.</summary>
internal sealed class TrainerService(int epochs, ILogger<TrainerService> logger) : BackgroundService
{
    public static Task RunHostAsync(int epochs)
    {
        HostApplicationBuilder builder = Host.CreateApplicationBuilder();
        builder.Logging.AddSimpleConsole(static console => console.SingleLine = true);
        builder.Services.AddHostedService(services => new TrainerService(epochs, services.GetRequiredService<ILogger<TrainerService>>()));
        return builder.Build().RunAsync();
    }

    protected override async Task ExecuteAsync(CancellationToken stoppingToken)
    {
        random.manual_seed(1);
        using var model = nn.Sequential(nn.Linear(64, 32), nn.ReLU(), nn.Linear(32, 10));
        await using var group = await ProcessGroup.InitializeAsync(cancellationToken: stoppingToken);
        using var data = await Workload.Find("digits")!.LoadDataAsync(stoppingToken);
        using var optimizer = optim.Adam(model.parameters(), 0.002);
        using var strategy = new DataParallel(group);
        long steps = 0;
        var trainer = new Trainer(model, optimizer, (output, labels) => nn.functional.cross_entropy(output, labels))
        {
            Strategy = strategy,
            BatchSize = 48,
            Logger = logger,
            StepCompleted = step =>
            {
                steps = step.Step;
                if (step.Step == 1) logger.LogInformation("training on {Ranks} ranks", group.WorldSize);
            },
        };
        try
        {
            await trainer.FitAsync(data.Train, epochs, stoppingToken);
            EvaluationReport test = await trainer.EvaluateAsync(data.Test, stoppingToken);
            logger.LogInformation("trained {Steps} steps, loss {Loss:0.0000}, accuracy {Accuracy:0.000}", steps, test.Loss, test.Accuracy);
        }
        catch (OperationCanceledException) when (stoppingToken.IsCancellationRequested)
        {
            logger.LogInformation("stopped after {Steps} steps", steps);
        }
    }
}
