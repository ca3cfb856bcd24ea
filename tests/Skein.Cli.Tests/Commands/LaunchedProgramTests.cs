using Skein.Cli.Launch;
using Skein.Hosting.Launching;

namespace Skein.Cli.Tests;

/// <summary><c>skein launch</c> finds the program of a command, to build it once and to check it.</summary>
public sealed class LaunchedProgramTests
{
    private static readonly string Tool = typeof(LaunchCommand).Assembly.Location;

    [Theory]
    [InlineData("run --project src/Train -c Release -- --epochs 3 -c", "-c Release", "", "--epochs 3 -c")]
    [InlineData("run -p:Fast=true -f=net11.0 data.csv --lr 0.1", "--property:Fast=true -f net11.0", "", "data.csv --lr 0.1")]
    [InlineData("run --no-restore -e A=1 --no-build", "--no-restore", "-e A=1", "")]
    public void The_words_of_dotnet_run_reach_the_build_the_sdk_or_the_program(string command, string build, string sdk, string program)
    {
        DotnetRun run = DotnetRun.Parse(Launch("dotnet", command.Split(' ')))!;

        Assert.Equal(build, string.Join(' ', run.BuildOptions));
        Assert.Equal(sdk, string.Join(' ', run.RunOptions));
        Assert.Equal(program, string.Join(' ', run.Arguments));
    }

    [Theory]
    [InlineData("TOOL train", 1)]
    [InlineData("exec --roll-forward Major TOOL train", 4)]
    public void A_hosted_assembly_is_found_and_skein_itself_is_not_checked(string command, int firstArgument)
    {
        string[] words = [.. command.Split(' ').Select(static word => word == "TOOL" ? Tool : word)];

        CompiledProgram program = CompiledProgram.Find(Launch("dotnet", words))!;

        Assert.Equal((Tool, firstArgument), (program.Assembly, program.FirstArgument));
        Assert.Null(program.IdentifyLoopBuild());
    }

    [Theory]
    [InlineData("sh", "train.sh")]
    [InlineData("dotnet", "fsi")]
    public void A_script_is_no_compiled_program(string program, string argument) =>
        Assert.Null(CompiledProgram.Find(Launch(program, [argument])));

    [Fact]
    public async Task Submit_passes_no_check_to_the_launchers()
    {
        (_, string[] script, _) = await InProcess.RunAsync("submit", "slurm", "--dry-run", "--no-check", "--", "mine");

        Assert.Contains(script, static line => line.Contains(" --no-check ", StringComparison.Ordinal));
    }

    private static LaunchOptions Launch(string program, string[] arguments) =>
        new() { Program = program, Arguments = arguments, ProcessesPerNode = 2 };
}
