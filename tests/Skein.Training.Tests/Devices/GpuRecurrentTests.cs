using System.Runtime.InteropServices;
using Skein.Training.Data;
using Skein.Training.Models;
using TorchSharp;
using TorchSharp.Modules;
using static Skein.Training.Tests.LoopKit;
using static TorchSharp.torch;

namespace Skein.Training.Tests.Devices;

/// <summary>LSTMs, GRUs and RNNs on a simulated GPU, which has the habits of cuDNN's.</summary>
[Trait("Tier", "Full")]
[Trait("Device", "Gpu")]
[Trait("Needs", "Gpu")]
public sealed class GpuRecurrentTests
{
    private const int Steps = 5, Features = 4, Hidden = 6;

    private readonly SimulatedGpu gpu = new(0);

    public GpuRecurrentTests() => SimulatedGpu.SkipUnlessLoaded();

    [Theory]
    [InlineData("lstm")]
    [InlineData("packed")]
    [InlineData("gru")]
    [InlineData("tanh")]
    [InlineData("relu")]
    public void Outputs_and_gradients_are_those_of_the_cpu_in_float32(string kind)
    {
        using var scope = NewDisposeScope();
        float[] expected = Differentiate(new Reader(kind), CPU);

        AssertClose(expected, Differentiate(new Reader(kind), gpu.Device));
        using (new Autocast(bfloat16, DeviceType.CUDA)) AssertClose(expected, Differentiate(new Reader(kind), gpu.Device));

        // So little dropout drops nothing, but makes the layers run one by one.
        using (new Autocast(bfloat16)) AssertClose(expected, Differentiate(new Reader(kind, dropout: 1e-9), gpu.Device));
    }

    [Theory]
    [InlineData(ScalarType.BFloat16, ScalarType.Float32)]
    [InlineData(ScalarType.Float16, ScalarType.Float16)]
    public void Only_autocast_in_float16_computes_in_float16(ScalarType autocast, ScalarType expected)
    {
        using var scope = NewDisposeScope();
        using Linear projection = nn.Linear(Features, Features).to(gpu.Device);
        using var reader = new Reader("lstm").to(gpu.Device);
        long warnings = gpu.RnnWarnings;

        using (new Autocast(autocast)) Assert.Equal(expected, reader.call(projection.call(CreateInput(3).to(gpu.Device))).dtype);

        Assert.Equal(warnings, gpu.RnnWarnings);
    }

    [Fact]
    public void Dropout_follows_the_seed_without_a_wait()
    {
        using var scope = NewDisposeScope();
        using var reader = new Reader("gru", dropout: 0.5).to(gpu.Device);
        RecurrentLayers.Hook(reader, movesWeights: false);
        Tensor input = CreateInput(3).to(gpu.Device);
        long waits = gpu.Waits, warnings = gpu.RnnWarnings;

        Tensor[] outputs = [Run(seed: 1), Run(seed: 2), Run(seed: 1)];

        Assert.Equal((waits, warnings), (gpu.Waits, gpu.RnnWarnings));
        Assert.True(outputs[0].allclose(outputs[2]));
        Assert.False(outputs[0].allclose(outputs[1]));

        Tensor Run(long seed)
        {
            cuda.manual_seed_all(seed);
            return reader.call(input);
        }
    }

    [Fact]
    public void A_recomputed_layer_draws_the_same_masks()
    {
        using var scope = NewDisposeScope();
        using var reader = new Reader("gru", dropout: 0.5).to(gpu.Device);
        ActivationCheckpointing.Apply(reader, static (_, module) => module is GRU);
        RecurrentLayers.Hook(reader, movesWeights: false);
        Tensor output = reader.call(CreateInput(3).to(gpu.Device));

        // It throws if the recomputed outputs differ.
        output.sum().backward();

        Assert.All(reader.parameters(), static weights => Assert.NotNull(weights.grad));
    }

    [Theory]
    [InlineData("ddp")]
    [InlineData("zero 1")]
    [InlineData("zero 3")]
    public async Task A_trainer_gets_the_losses_of_the_cpu_without_a_warning(string strategy)
    {
        using var scope = NewDisposeScope();
        using var data = new InMemoryDataset(CreateInput(DeviceTraining.Samples), arange(DeviceTraining.Samples).remainder(3));
        var training = new DeviceTraining(CreateClassifier, data, static _ => CPU) { Epochs = 1, Accumulation = 1 };
        Outcome[] expected = await StrategyCases.All["single process"].RunAsync(training);
        long warnings = gpu.RnnWarnings;

        Outcome[] actual = await StrategyCases.All[strategy].RunAsync(
            training with { DeviceOf = static rank => new SimulatedGpu(rank).Device });

        AssertClose(expected[0].Losses, actual[0].Losses);
        AssertClose(expected[0].State, actual[0].State);
        Assert.Equal(warnings, gpu.RnnWarnings);

        static nn.Module<Tensor, Tensor> CreateClassifier() =>
            nn.Sequential(new Reader("lstm"), nn.Flatten(), nn.Linear(Steps * 2 * Hidden, 3));
    }

    [Theory]
    [InlineData(false)]
    [InlineData(true)]
    public void A_full_gpu_is_reported_by_the_layer_or_its_scope(bool isHooked)
    {
        using var scope = NewDisposeScope();
        using LSTM lstm = nn.LSTM(Features, Hidden).to(gpu.Device);
        if (isHooked) RecurrentLayers.Hook(lstm, movesWeights: false);
        Tensor input = CreateInput(3).to(gpu.Device);
        Tensor state = zeros(1, Steps, Hidden, device: gpu.Device);

        gpu.FillAfter(0);
        Exception? error = Record.Exception(() =>
        {
            using Autocast? autocast = isHooked ? null : new Autocast(bfloat16);
            lstm.call(input, (state, state)).Item1.relu();
        });
        gpu.FillAfter(-1);

        Assert.True(DeviceOutOfMemoryException.IsCauseOf(Assert.IsType<ExternalException>(error)));
        Assert.False(Autocast.Setting.Read(DeviceType.CUDA).IsEnabled);
    }

    private static Tensor CreateInput(int rows) => (arange(rows * Steps * Features, float32) * 0.7).sin().reshape(rows, Steps, Features);

    private static float[] Differentiate(Reader reader, Device device)
    {
        using var onDevice = Initialize(reader).to(device);
        Tensor input = CreateInput(3).to(device).requires_grad_();
        Tensor output = onDevice.call(input);
        using (Autocast.Current?.Suspend()) output.square().mean().backward();
        Tensor[] results = [output, input.grad!, .. onDevice.parameters().Select(static weights => weights.grad!)];
        return [.. results.SelectMany(static result => result.detach().cpu().flatten().data<float>())];
    }

    /// <summary>Two bidirectional layers, whose final states count in the output too.</summary>
    private sealed class Reader : nn.Module<Tensor, Tensor>
    {
        private readonly nn.Module layer;
        private readonly bool packs;

        public Reader(string kind, double dropout = 0) : base(nameof(Reader))
        {
            packs = kind == "packed";
            var activation = kind == "relu" ? nn.NonLinearities.ReLU : nn.NonLinearities.Tanh;
            layer = kind switch
            {
                "lstm" or "packed" => nn.LSTM(Features, Hidden, 2, batchFirst: true, dropout: dropout, bidirectional: true),
                "gru" => nn.GRU(Features, Hidden, 2, batchFirst: true, dropout: dropout, bidirectional: true),
                _ => nn.RNN(Features, Hidden, 2, activation, bias: false, batchFirst: true, dropout: dropout, bidirectional: true),
            };
            RegisterComponents();
        }

        public override Tensor forward(Tensor input)
        {
            if (packs) return ((LSTM)layer).call(nn.utils.rnn.pack_padded_sequence(input, tensor([5L, 3, 2]), batch_first: true)).Item3;
            if (layer is LSTM lstm)
            {
                (Tensor output, Tensor hidden, Tensor cell) = lstm.call(input);
                return output + Summarize(hidden + cell);
            }

            (Tensor values, Tensor state) = layer is GRU gru ? gru.call(input) : ((RNN)layer).call(input);
            return values + Summarize(state);
        }

        // The layers and directions have different weights, so that their order matters.
        private static Tensor Summarize(Tensor state) => (state[0] + (2 * state[1]) - state[2]).mean([1]).reshape(-1, 1, 1);
    }
}
