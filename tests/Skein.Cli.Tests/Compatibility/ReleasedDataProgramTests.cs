using System.Text.Json;
using System.Text.RegularExpressions;
using Skein.Core.Migrations;
using Skein.TestKit;
using Xunit.Sdk;

namespace Skein.Cli.Tests.Compatibility;

/// <summary>The runs of <see cref="ReleasedDataPrograms"/> resume on their split, which the checkpoints of 0.6.0 do not record.</summary>
[Trait("Tier", "Full")]
public sealed class ReleasedDataProgramTests
{
    [Theory]
    [InlineData("table-programs", "table")]
    [InlineData("table-programs", "table-loop")]
    [InlineData("image-program", "images")]
    [InlineData("language-program", "language")]
    public async Task A_program_is_refused_and_then_continues_on_its_rows_with_the_value_of_the_message(string scenario, string program)
    {
        using var files = new ReleaseScenario($"583eea65/{scenario}");

        var refusal = await Assert.ThrowsAsync<InvalidDataException>(() => RunAsync(files, program));
        ResumedData.Assumed.Value = Regex.Match(refusal.Message, $@"{ResumedData.Variable}=([\w-]+)").Groups[1].Value;

        AssertReleased(files, program, await RunAsync(files, program));
    }

    [Theory]
    [InlineData("table")]
    [InlineData("table-loop")]
    public async Task A_program_with_the_value_of_another_split_is_refused_by_the_name_of_the_variable(string program)
    {
        using var files = new ReleaseScenario("583eea65/table-programs");
        ResumedData.Assumed.Value = ResumedData.Current;

        var refusal = await Assert.ThrowsAnyAsync<Exception>(() => RunAsync(files, program));

        Assert.Contains($"{ResumedData.Variable}={ResumedData.Current}", refusal.Message, StringComparison.Ordinal);
    }

    [Theory]
    [InlineData("table")]
    [InlineData("table-loop")]
    public async Task A_program_whose_checkpoint_records_its_split_just_continues(string program)
    {
        using var files = new ReleaseScenario("eee8a3ee/prepared-programs");
        AssertReleased(files, program, await RunAsync(files, program));
    }

    [Fact]
    public async Task A_trainer_that_had_the_rules_of_the_command_just_continues()
    {
        using var files = new ReleaseScenario("583eea65/table-programs");
        AssertReleased(files, "table-with-rules", await RunAsync(files, "table-with-rules"));
    }

    [Theory]
    [InlineData("table-programs", "table")]
    [InlineData("image-program", "images")]
    [InlineData("language-program", "language")]
    public async Task A_new_run_of_the_program_is_seen_to_have_other_rows(string scenario, string program)
    {
        using var files = new ReleaseScenario($"583eea65/{scenario}");
        Directory.Delete(files.PathOf(program), recursive: true);

        ProgramResult result = await RunAsync(files, program);

        Assert.ThrowsAny<XunitException>(() => ReadRows(FindResult(files, program)).AssertSame(result.Rows));
    }

    private static Task<ProgramResult> RunAsync(ReleaseScenario files, string program)
    {
        var programs = new ReleasedDataPrograms(files.Folder, program);
        return program switch
        {
            "table-loop" => programs.LoopOverTableAsync(ReleasedDataPrograms.Claims),
            "images" => programs.FitImagesAsync(),
            "language" => programs.FitAnswersAsync(),
            _ => programs.FitTableAsync(ReleasedDataPrograms.Claims),
        };
    }

    private static RecordedCommand FindResult(ReleaseScenario files, string program) =>
        files.For("program").Single(command => command.Command == program);

    private static ReleasedRows ReadRows(RecordedCommand result) =>
        result.Output.GetProperty("rows").Deserialize<ReleasedRows>(ReleasedRows.Json)!;

    private static void AssertReleased(ReleaseScenario files, string program, ProgramResult result)
    {
        RecordedCommand released = FindResult(files, program);
        ReadRows(released).AssertSame(result.Rows);
        released.AssertMatches(JsonSerializer.Serialize(new { result.Losses, Rows = ReleasedRows.Of(result.Rows) }, ReleasedRows.Json));
    }
}
