// One rank of a training that a test has started: plays the scenario of the first argument, and ends with 0, or with 1 and the
// error's type and message.
using Skein.Collectives;
using Skein.TrainingWorker;

if (args is ["plain", string program, string mode])
{
    await PlainProgram.RunAsync(isElastic: program == "elastic", waits: mode == "wait");
    return 0;
}

if (args is ["launched", string launchedMode])
{
    await LaunchedTrainerProgram.RunAsync(launchedMode);
    return 0;
}

if (args is ["loop-on" or "own-steps-on", string device])
{
    await LoopProgram.RunOnAsync(TorchSharp.torch.device(device), stepsItself: args[0] == "own-steps-on");
    return 0;
}

if (args is ["gan-on", string ganDevice, string zero])
{
    GanProgram.Run(TorchSharp.torch.device(ganDevice), int.Parse(zero));
    return 0;
}

if (args is ["checked-on-gpu", string gpuVariant])
{
    GpuProgram.Run(gpuVariant);
    return 0;
}

if (args is ["trainer-on-gpu"])
{
    await LoopProgram.RunTrainerOnGpuAsync();
    return 0;
}

if (args is ["loop", string loopMode, string folder])
{
    LoopProgram.Run(loopMode, folder);
    return 0;
}

if (args is ["checked", string reduction])
{
    CheckedProgram.Run(reduction);
    return 0;
}

if (args is ["contrastive", string negatives])
{
    CheckedProgram.RunContrastive(gathers: negatives == "gathered");
    return 0;
}

if (args is ["early-stopping", .. string[] fault])
{
    EarlyStoppingProgram.Run(fault);
    return 0;
}

if (args is ["mixup"])
{
    CheckedProgram.RunMixup();
    return 0;
}

if (args is ["service", string epochs])
{
    await TrainerService.RunHostAsync(int.Parse(epochs));
    return 0;
}

if (args is ["site", string siteMode, string site, string file])
{
    SiteProgram.Run(siteMode, int.Parse(site), file);
    return 0;
}

try
{
    if (args is ["elastic" or "remember", string kind, string directory])
    {
        await (args[0] == "elastic" ? ElasticRank.RunAsync(kind, directory) : RememberingRank.RunAsync(kind, directory));
        return 0;
    }

    await using ProcessGroup group = await ProcessGroup.InitializeAsync();
    Console.WriteLine("joined");
    await (args[0] switch
    {
        "save-forever" => SaveForever.RunAsync(group, args[1]),
        "fits" => ForcedCollections.FitAsync(group, int.Parse(args[1])),
        "operators" => Task.Run(() => ForcedCollections.RunOperators(int.Parse(args[1]))),
        "backward" => Task.Run(ForcedCollections.CollectDuringBackward),
        "images" => ImageFiles.TrainAsync(group, args[1]),
        _ => throw new ArgumentException($"no scenario '{args[0]}'"),
    });
    return 0;
}
catch (Exception error)
{
    await Console.Error.WriteLineAsync($"{error.GetType().Name}: {error.Message}");
    return 1;
}
