using System.Text.Json;

namespace Skein.EndToEnd.Platforms;

/// <summary>The command without LightGBM's native library, as on macOS.</summary>
public sealed class MissingLibraryTests : IDisposable
{
    private const string Train = "train line.csv --target y --run-dir run --json", Lacking = "rank1/Skein.Cli.dll";

    private readonly string folder = Directory.CreateTempSubdirectory("skein-missing-").FullName;

    public MissingLibraryTests()
    {
        File.WriteAllLines(
            Path.Combine(folder, "line.csv"), ["x,y", .. Enumerable.Range(0, 60).Select(static i => $"{i * 7 % 60}.5,{i * 7 % 60 * 3}.5")]);
        Directory.CreateSymbolicLink(Path.Combine(folder, "rank0"), AppContext.BaseDirectory);
        foreach (string file in Directory.GetFiles(AppContext.BaseDirectory, "*", SearchOption.AllDirectories))
        {
            var copy = new FileInfo(Path.Combine(folder, "rank1", Path.GetRelativePath(AppContext.BaseDirectory, file)));
            copy.Directory!.Create();
            // .NET would follow a link to the program back to the complete folder.
            if (file == SkeinProcess.Program) File.Copy(file, copy.FullName);
            else if (copy.Name != "lib_lightgbm.so") copy.CreateAsSymbolicLink(file);
        }
    }

    public void Dispose() => Directory.Delete(folder, recursive: true);

    [Fact]
    public async Task Trees_name_the_library_and_an_alternative_in_one_line()
    {
        await using SkeinProcess process = Start([Lacking, .. $"{Train} --model trees".Split(' ')]);

        Assert.Equal(1, await process.ExitAsync());
        Assert.Matches("^skein: .*LightGBM.* linux-x64.*--model auto", process.Errors[^1]);
    }

    [Fact]
    public async Task A_blend_leaves_out_trees_while_any_rank_lacks_the_library_and_resumes_where_it_is_present()
    {
        string rank = $"exec dotnet rank$RANK/Skein.Cli.dll {Train} --model auto --max-steps 3";
        await using SkeinProcess mixed = Start([SkeinProcess.Program, "launch", "-n", "2", "--", "sh", "-c", rank]);
        Assert.True(await mixed.ExitAsync() == 0, string.Join('\n', mixed.Errors));

        await using SkeinProcess resumed = Start([SkeinProcess.Program, .. $"{Train} --model auto --max-steps 4 --resume".Split(' ')]);
        JsonElement result = await TrainingResult.OfAsync(resumed);

        Assert.Equal(
            ["linear", "least-squares", "deep-trees"],
            result.GetProperty("candidates").EnumerateArray().Select(static candidate => candidate.GetProperty("model").GetString()));
        Assert.Matches("leaves out trees, .*LightGBM", result.GetProperty("warnings").ToString());
    }

    private SkeinProcess Start(string[] arguments) => SkeinProcess.StartIn(folder, "dotnet", [], arguments);
}
