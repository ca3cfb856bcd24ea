using System.Text.Json;
using Skein.TestKit;
using Skein.Training.LibTorch;

namespace Skein.EndToEnd.Platforms;

/// <summary>The command without LightGBM's native library, as on macOS.</summary>
[Trait("Platform", "Linux")]
[Trait("Workers", "Cold")]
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
    public async Task A_missing_dependency_of_the_library_is_named()
    {
        string original = Directory.GetFiles(AppContext.BaseDirectory, "lib_lightgbm.so", SearchOption.AllDirectories)[0];
        byte[] library = await File.ReadAllBytesAsync(original);
        "libnone.so.1"u8.CopyTo(library.AsSpan(library.AsSpan().IndexOf("libgomp.so.1"u8)));
        await File.WriteAllBytesAsync(Path.Combine(folder, "rank1", Path.GetRelativePath(AppContext.BaseDirectory, original)), library);

        await using SkeinProcess process = Start([Lacking, .. $"{Train} --model trees".Split(' ')]);

        Assert.Equal(1, await process.ExitAsync());
        MessageAssert.Names("LightGBM…install libnone.so.1", process.Errors[^1]);
    }

    [Fact]
    [Trait("Duration", "Long")]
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

    [Theory]
    [InlineData(false, "cannot be loaded")]
    [InlineData(true, "is not version 4.7.0")]
    public async Task A_Mac_without_the_right_library_is_told_how_to_install_it(bool hasOther, string cause)
    {
        if (hasOther) InstallInHomebrew(Path.Combine(NativeLibTorch.Folder!, "libc10.so"));

        string[] errors = await RunOnMacAsync($"{Train} --model trees", exitCode: 1);

        MessageAssert.Names($"{folder}/lib/lib_lightgbm.so {cause}…brew install lightgbm", errors[^1]);
    }

    [Theory]
    [InlineData("--target sold --model trees")]
    [InlineData("--task forecast --target sold --time-column day --group-column shop --horizon 2")]
    [InlineData("--task recommend --user-column day --item-column sold")]
    [Trait("Duration", "Long")]
    public async Task A_Mac_trains_with_Homebrews_library_and_exports_without_the_tracer(string task)
    {
        InstallInHomebrew(Directory.GetFiles(AppContext.BaseDirectory, "lib_lightgbm.so", SearchOption.AllDirectories)[0]);
        IEnumerable<string> sales =
            from day in Enumerable.Range(0, 60)
            from shop in Enumerable.Range(0, 4)
            select $"{new DateOnly(2024, 1, 1).AddDays(day):O},s{shop},{(day % 7) + (7 * shop)}.5";
        await File.WriteAllLinesAsync(Path.Combine(folder, "sales.csv"), ["day,shop,sold", .. sales]);

        await RunOnMacAsync($"train sales.csv {task} --max-steps 3 --run-dir run");
        await RunOnMacAsync("export run --output model.onnx");

        // An export is written only if it predicts like its model.
        Assert.True(File.Exists(Path.Combine(folder, "model.onnx")));
    }

    [Fact]
    [Trait("Duration", "Long")]
    public async Task A_Mac_plans_and_trains_a_network_but_refuses_its_export()
    {
        await RunOnMacAsync("plan digits --workers 1");
        await RunOnMacAsync($"{Train} --model linear --max-steps 1");

        string[] errors = await RunOnMacAsync("export run --output model.onnx", exitCode: 1);

        MessageAssert.Names("network…tracer…x64 Linux or Windows", errors[^1]);
    }

    private void InstallInHomebrew(string library) =>
        File.CreateSymbolicLink(Path.Combine(Directory.CreateDirectory($"{folder}/lib").FullName, "lib_lightgbm.so"), library);

    private async Task<string[]> RunOnMacAsync(string command, int exitCode = 0)
    {
        await using var process = SkeinProcess.StartIn(
            folder, "dotnet", [("SKEIN_PORTABLE", "macos"), ("HOMEBREW_PREFIX", folder)], [Lacking, .. command.Split(' ')]);
        Assert.True(await process.ExitAsync() == exitCode, string.Join('\n', process.Errors));
        return process.Errors;
    }

    private SkeinProcess Start(string[] arguments) => SkeinProcess.StartIn(folder, "dotnet", [], arguments);
}
