using Skein.Cli.Doctor;
using Skein.Cli.Plan;

namespace Skein.Cli.Tests;

/// <summary>The reports of <c>skein plan</c> and <c>skein doctor</c> suit a terminal.</summary>
public sealed class ReadableReportTests
{
    [Fact]
    public void The_plans_of_a_large_cluster_fit_100_columns()
    {
        PlanOptions options = PlanSyntax.Read(InProcess.Root.Parse("plan fashion-mnist --model cnn --workers 2"));
        var row = new PlanRow(
            "dp=128,pp=16,tp=8", 1, "interleaved:2", 64, 999L << 30, false, 0.25, 99L << 30, 123.4567, 1, "", 1, 64, "adamw");
        var report = new PlanReport("fashion-mnist", "cnn", 16_384, 80L << 30, 384, [row], null, null, null)
        {
            TrainingPlan = options.Planner.TrainingPlan,
        };
        using var output = new StringWriter();

        report.WriteForPeople(output, PlanReport.DescribeBest(options.Planner.Planned, options), all: false);

        string[] lines = output.ToString().Split(Environment.NewLine);
        if (!OperatingSystem.IsWindows()) Assert.All(lines, static line => Assert.InRange(line.Length, 0, 100));
        Assert.Contains(lines, static line => line.Contains("GiB*", StringComparison.Ordinal));
        Assert.Contains("best: skein train fashion-mnist --model cnn --workers 2", lines);
    }

    [Fact]
    public void The_doctors_verdict_names_the_failed_checks_or_else_the_absent_parts()
    {
        Finding[] findings = [Finding.Ok("cpu", ""), Finding.Absent("gpu", "", "")];

        Assert.Matches("is ready.*: gpu.$", DoctorCommand.Judge(findings));
        Assert.Matches("is not ready.*: tcp.$", DoctorCommand.Judge([.. findings, Finding.Failed("tcp", "", "")]));
    }
}
