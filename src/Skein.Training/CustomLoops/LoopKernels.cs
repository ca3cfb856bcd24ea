using System.Reflection;
using Skein.Training.CustomLoops.Review;
using Skein.Training.Kernels.Attention;
using Skein.Training.Kernels.Convolutions;
using Skein.Training.Kernels.Noise;
using Skein.Training.Kernels.Products;
using static TorchSharp.torch;

namespace Skein.Training.CustomLoops;

/// <summary>
/// Speeds up the models of a <see cref="DistributedLoop"/>: with <see cref="ChannelsLastRun"/>s and, on a launched process's CPU, with
/// a <see cref="ProductWatch"/> and the <see cref="CompositeKernels"/>, which affect the whole process.
/// </summary>
/// <remarks>
/// A check gets none of them, because its switches for dropout and noise need LibTorch's own operators. Nor does a site, whose private
/// steps read the layers' inputs.
/// </remarks>
internal sealed class LoopKernels(LoopJob job) : IDisposable
{
    private ChannelsLastRun[] runs = [];
    private ProductWatch[] watches = [];
    private IDisposable? kernels;
    private Action? unhook;
    private bool isAttached;

    /// <summary>Hooks the models, before they are first sharded. Called with the program on the stack.</summary>
    public void Attach()
    {
        if (isAttached || job.Probe is not null || job.Site is not null) return;
        isAttached = true;
        runs = [.. job.Models.All.SelectMany(static model => ChannelsLastRun.Find(model.Module, isOnGpu: model.Gpu is not null))];
        // Such a gradient of a convolution's weights would keep the layout.
        if (runs.Length > 0 && job.Models.All.Any(static model => CallsAutogradGrad(model.Module))) runs = [];
        foreach (ChannelsLastRun run in runs) unhook += run.Hook();
        nn.Module[] models = [.. from model in job.Models.All where model.Gpu is null select model.Module];
        if (!ProcessTuning.IsLaunched || models.Length == 0) return;
        watches = [.. models.Select(ProductWatch.For).OfType<ProductWatch>()];
        kernels = CompositeKernels.Register(OneDnnMatmul.OfProcess);
    }

    /// <summary>Begins an iteration of the program's loop.</summary>
    public Body BeginBody()
    {
        foreach (ProductWatch watch in watches) watch.Begin();
        return new Body(watches);
    }

    /// <summary>Returns the names of the speed-ups that have run, for the run's summary.</summary>
    public IEnumerable<string> ListUsed()
    {
        if (job.Models.Gpu is null && Array.Exists(runs, static run => run.HasConverted)) yield return "channels-last";
        if (Array.Exists(watches, static watch => watch.HasChosenOneDnn)) yield return ProductWatch.Name;
        if (kernels is not null && DropoutKernel.HasRun) yield return "dropout";
        if (kernels is not null && AttentionKernel.HasRun) yield return "attention";
    }

    public void Dispose()
    {
        unhook?.Invoke();
        unhook = null;
        kernels?.Dispose();
    }

    private static bool CallsAutogradGrad(nn.Module model)
    {
        IEnumerable<MemberInfo> forwards = ModuleTree.All(model).Select(static module => module.GetType()).Distinct()
            .SelectMany(static type => type.GetMember("forward"));
        IEnumerable<MemberInfo> members =
            ModuleCode.OfMembers(model, [.. ProgramCode.ListCallers(), .. forwards], FollowedCalls.IsLibrary).Members;
        return members.Any(static member => member.DeclaringType == typeof(autograd) && member.Name == nameof(autograd.grad));
    }

    /// <summary>The time of an iteration.</summary>
    internal readonly struct Body(ProductWatch[] watches) : IDisposable
    {
        public void Dispose()
        {
            foreach (ProductWatch watch in watches) watch.End();
        }
    }
}
