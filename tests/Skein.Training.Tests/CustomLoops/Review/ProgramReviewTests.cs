using System.ComponentModel;
using System.Reflection;
using Skein.Training.CustomLoops;
using TorchSharp.Modules;
using static Skein.Training.Tests.LoopKit;
using static TorchSharp.torch;

namespace Skein.Training.Tests;

/// <summary>A <see cref="DistributedLoop"/> refuses a program whose code shows a mistake, and no other.</summary>
public sealed class ProgramReviewTests : IDisposable
{
    private readonly LoopKit kit = new();

    public static TheoryData<string> RightNames => ListNames(typeof(RightPrograms));

    public static TheoryData<string> WrongNames => ListNames(typeof(WrongPrograms));

    public void Dispose() => kit.Dispose();

    [Theory]
    [MemberData(nameof(RightNames))]
    public void A_right_program_is_accepted(string name) =>
        Assert.Empty(ProgramReview.FindMistakes([typeof(RightPrograms).GetMethod(name)!], [], isRestorable: true, isDistributed: true));

    [Theory]
    [MemberData(nameof(WrongNames))]
    public void A_wrong_program_is_refused_with_its_one_mistake_and_the_line(string name)
    {
        MethodInfo program = typeof(WrongPrograms).GetMethod(name)!;

        string mistake = Assert.Single(ProgramReview.FindMistakes([program], [], isRestorable: true, isDistributed: true));

        Assert.Contains(program.GetCustomAttribute<DescriptionAttribute>()!.Description, mistake);
        Assert.Matches(@"(WrongPrograms|ProgramParts)\.cs:\d+", mistake);
    }

    [Theory]
    [MemberData(nameof(WrongNames))]
    public void A_single_rank_without_checkpoints_refuses_only_a_misuse_of_Step(string name)
    {
        MethodInfo program = typeof(WrongPrograms).GetMethod(name)!;

        string[] mistakes = ProgramReview.FindMistakes([program], [], isRestorable: false, isDistributed: false);

        Assert.Equal(name.StartsWith("Shortcut_", StringComparison.Ordinal) ? 1 : 0, mistakes.Length);
    }

    [Fact]
    [Trait("Tier", "Full")]
    public async Task Every_rank_is_refused_before_the_first_step()
    {
        kit.Checkpoints = kit.SaveEvery(2);
        (string Message, float[] Values)[] results = await kit.RunAsync(2, options =>
        {
            using Sequential model = CreateModel();
            using var loop = new DistributedLoop(model, optim.SGD(model.parameters(), 0.05), null, options);
            return (Assert.Throws<NotSupportedException>(() => Train(loop, model)).Message, ValuesOf(model));
        });

        Assert.All(results, static result => Assert.Contains("loop.ExtraState.Register(() => count);", result.Message));
        Assert.All(results, static result => Assert.Equal(ValuesOf(CreateModel()), result.Values));

        static void Train(DistributedLoop loop, Sequential model)
        {
            int count = 0;
            foreach (IList<Tensor> batch in loop.Batches(CreateLoader())) loop.Step(Loss(model, batch) / ++count);
        }
    }

    private static TheoryData<string> ListNames(Type programs) =>
        [.. programs.GetMethods(BindingFlags.Public | BindingFlags.Static).Select(static method => method.Name)];
}
