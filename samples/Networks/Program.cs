// Four kinds of network on generated data. Each prints the same numbers on any number of ranks.
//   dotnet Networks.dll translation                          one of them; without an argument, all
//   skein launch -n 2 -- dotnet Networks.dll translation
using Skein.Collectives;

var samples = new OrderedDictionary<string, Func<ProcessGroup, Task<string>>>
{
    ["segmentation"] = Segmentation.TrainAsync,
    ["translation"] = Translation.TrainAsync,
    ["molecules"] = Molecules.TrainAsync,
    ["contrastive"] = Contrastive.TrainAsync,
};
if (args.Except(samples.Keys).FirstOrDefault() is { } unknown)
{
    Console.Error.WriteLine($"there is no sample '{unknown}': choose {string.Join(", ", samples.Keys)}");
    return 2;
}

await using var group = await ProcessGroup.InitializeAsync();   // reads the launcher's environment
foreach (string name in args.Length > 0 ? args : [.. samples.Keys])
{
    string result = await samples[name](group);
    if (group.Rank == 0) Console.WriteLine($"{name}: {group.WorldSize} ranks, {result}");
}

return 0;
